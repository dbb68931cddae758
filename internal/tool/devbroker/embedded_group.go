package devbroker

import (
	"context"
	"encoding/binary"
	"net"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
)

// kfake mishandles group members that are waiting for a rebalance:
//
//   - A member that waits for a JoinGroup or SyncGroup response for longer than its session
//     timeout is removed, and never gets a response.
//   - A member that leaves or is removed while it waits for a SyncGroup response is still
//     counted, so the group waits for it until the rebalance timeout.
//   - A member that disconnects before its JoinGroup response keeps its membership and its
//     partitions forever.
//
// This file has three workarounds. It expires sessions itself, based on heartbeats, and gives kfake
// a long session timeout as a fallback. It shortens the rebalance timeout. And it hides a
// disconnect from kfake until the pending JoinGroup request has a response.
//
// A member can still be removed while it waits, for example if the whole process stalls. librdkafka
// would wait five minutes for the response, so the connection is closed instead, and the member rejoins.
const (
	minSession = 500 * time.Millisecond
	// rebalanceTimeout is the time that members have to rejoin during a rebalance.
	rebalanceTimeout = 5 * time.Second
	// longSession is the shortest session timeout that kfake sees. kfake counts it from a member's last
	// heartbeat even while the member waits for a rebalance, so it must be well above rebalanceTimeout.
	longSession = 2 * rebalanceTimeout
	// joinEnd is how long to wait for a pending JoinGroup response before letting kfake see that the
	// client has disconnected.
	joinEnd = 5 * time.Minute
)

// sessions expires the sessions of consumer group members.
type sessions struct {
	client *kgo.Client

	mu       sync.Mutex
	timeouts map[string]time.Duration // by group
	members  map[string]*time.Timer   // session timers by member id, restarted by each heartbeat
}

func watchSessions(cluster *kfake.Cluster) (*sessions, error) {
	client, err := kgo.NewClient(kgo.SeedBrokers(cluster.ListenAddrs()...))
	if err != nil {
		return nil, err
	}
	s := &sessions{client: client, timeouts: map[string]time.Duration{}, members: map[string]*time.Timer{}}
	for _, key := range []kmsg.Key{kmsg.JoinGroup, kmsg.Heartbeat, kmsg.LeaveGroup} {
		cluster.ControlKey(int16(key), func(r kmsg.Request) (kmsg.Response, error, bool) {
			s.observe(r)
			return nil, nil, false
		})
	}
	return s, nil
}

// observe updates the session timers for a request, and adjusts its timeouts before kfake handles
// it.
func (s *sessions) observe(r kmsg.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch r := r.(type) {
	case *kmsg.JoinGroupRequest:
		s.timeouts[r.Group] = time.Duration(r.SessionTimeoutMillis) * time.Millisecond
		if s.timeouts[r.Group] >= minSession { // leave a shorter timeout unchanged, so that kfake rejects it
			r.SessionTimeoutMillis = max(r.SessionTimeoutMillis, int32(quantity.CeilMs(longSession)))
		}
		r.RebalanceTimeoutMillis = min(r.RebalanceTimeoutMillis, int32(quantity.CeilMs(rebalanceTimeout)))
		s.forget(r.MemberID)
	case *kmsg.LeaveGroupRequest:
		s.forget(r.MemberID)
		for _, m := range r.Members {
			s.forget(m.MemberID)
		}
	case *kmsg.HeartbeatRequest:
		s.forget(r.MemberID)
		if timeout := s.timeouts[r.Group]; timeout > 0 {
			s.members[r.MemberID] = time.AfterFunc(timeout, func() { s.end(r.Group, r.MemberID) })
		}
	}
}

func (s *sessions) forget(member string) {
	if t := s.members[member]; t != nil {
		t.Stop()
		delete(s.members, member)
	}
}

// end removes a member whose session has expired.
func (s *sessions) end(group, member string) {
	ctx, cancel := context.WithTimeout(context.Background(), longSession)
	defer cancel()
	leave := kmsg.NewPtrLeaveGroupRequest()
	leave.Group = group
	m := kmsg.NewLeaveGroupRequestMember()
	m.MemberID = member
	leave.Members = append(leave.Members, m)
	_, _ = leave.RequestWith(ctx, s.client) // if this fails, kfake's own session timeout removes the member
}

func (s *sessions) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for member := range s.members {
		s.forget(member)
	}
	s.client.Close()
}

// joinConn is the broker's end of a connection. It delays read errors while a JoinGroup request is
// pending. One goroutine reads, and one writes.
type joinConn struct {
	net.Conn

	mu            sync.Mutex
	correlationID uint32        // correlation id of the last JoinGroup request
	joinDone      chan struct{} // closed when its response is written; nil if none is pending
	overdue       *time.Timer   // disconnects the client if that request gets no response

	once   sync.Once
	closed chan struct{}
}

func newJoinConn(conn net.Conn) net.Conn {
	c := &joinConn{closed: make(chan struct{})}
	c.Conn = newRequestConn(conn, c.observe)
	return c
}

// observe records the start of a JoinGroup request.
func (c *joinConn) observe(key kmsg.Key, correlationID uint32) {
	if key != kmsg.JoinGroup {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.correlationID, c.joinDone = correlationID, make(chan struct{})
	c.stopTimer()
	c.overdue = time.AfterFunc(longSession, func() { _ = c.Conn.Close() })
}

// Read implements net.Conn.
func (c *joinConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err != nil {
		err = c.ended(err)
	}
	return n, err
}

// ended blocks while a JoinGroup request is pending, and then returns the read error err.
func (c *joinConn) ended(err error) error {
	c.mu.Lock()
	joinDone := c.joinDone
	c.mu.Unlock()
	if joinDone != nil {
		select {
		case <-joinDone:
		case <-c.closed:
		case <-time.After(joinEnd):
		}
	}
	return err
}

// Write implements net.Conn. p is always a whole response, which starts with its size and
// correlation id.
func (c *joinConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	if c.joinDone != nil && binary.BigEndian.Uint32(p[4:]) == c.correlationID {
		close(c.joinDone)
		c.joinDone = nil
		c.stopTimer()
	}
	c.mu.Unlock()
	return c.Conn.Write(p)
}

// stopTimer stops the c.overdue timer. The caller must hold c.mu.
func (c *joinConn) stopTimer() {
	if c.overdue != nil {
		c.overdue.Stop()
	}
}

// Close implements net.Conn.
func (c *joinConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}
