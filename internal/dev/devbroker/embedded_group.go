package devbroker

import (
	"bufio"
	"context"
	"encoding/binary"
	"net"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// kfake loses members of a consumer group while they wait for others:
//
//   - One that waits for the answer to a JoinGroup or SyncGroup request for longer than its
//     session time-out is removed, and never answered.
//   - One that leaves, or is removed, while it waits for the answer to a SyncGroup request is
//     counted wrongly: the group then waits for a member that is not there, until the rebalance
//     time-out.
//   - One whose connection ends before its JoinGroup request is answered stays for ever, and its
//     partitions with it.
//
// So sessions are watched here, from heartbeat to heartbeat; kfake only ends those that say nothing
// else for long. The rebalance time-out is short. And to kfake, a connection on which somebody
// joins lasts until that is answered.
//
// A member can still be removed while it waits, for example if the whole process stalls. librdkafka
// would wait five minutes for the response, so the connection is closed instead, and the member rejoins.
const (
	minSession = 500 * time.Millisecond
	// rebalanceTimeout is how long members have to join again when others come or go.
	rebalanceTimeout = 5 * time.Second
	// longSession is the shortest session timeout that kfake sees. kfake counts it from a member's last
	// heartbeat even while the member waits for a rebalance, so it must be well above rebalanceTimeout.
	longSession = 2 * rebalanceTimeout
	// joinEnd is when the answer to a JoinGroup request is not expected any more.
	joinEnd = 5 * time.Minute
)

// sessions are those of the members of consumer groups.
type sessions struct {
	client *kgo.Client

	mu       sync.Mutex
	timeouts map[string]time.Duration // by group
	members  map[string]*time.Timer   // since their last heartbeat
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

// observe learns from a request, and changes it, before kfake sees it.
func (s *sessions) observe(r kmsg.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch r := r.(type) {
	case *kmsg.JoinGroupRequest:
		s.timeouts[r.Group] = time.Duration(r.SessionTimeoutMillis) * time.Millisecond
		if s.timeouts[r.Group] >= minSession { // else kfake refuses it
			r.SessionTimeoutMillis = max(r.SessionTimeoutMillis, int32(longSession.Milliseconds()))
		}
		r.RebalanceTimeoutMillis = min(r.RebalanceTimeoutMillis, int32(rebalanceTimeout.Milliseconds()))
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

// end removes a member that was silent for too long.
func (s *sessions) end(group, member string) {
	ctx, cancel := context.WithTimeout(context.Background(), longSession)
	defer cancel()
	leave := kmsg.NewPtrLeaveGroupRequest()
	leave.Group = group
	m := kmsg.NewLeaveGroupRequestMember()
	m.MemberID = member
	leave.Members = append(leave.Members, m)
	_, _ = leave.RequestWith(ctx, s.client) // else kfake notices it later
}

func (s *sessions) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for member := range s.members {
		s.forget(member)
	}
	s.client.Close()
}

// joinListener accepts connections that last until nobody joins on them.
type joinListener struct{ net.Listener }

// Accept implements net.Listener.
func (l joinListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &joinConn{Conn: c, in: bufio.NewReader(c), closed: make(chan struct{})}, nil
}

// joinConn is the broker's end of a connection. One goroutine reads, one writes.
type joinConn struct {
	net.Conn
	in   *bufio.Reader
	left int // of the request that is being read, in bytes

	mu       sync.Mutex
	number   uint32        // of the last JoinGroup request
	answered chan struct{} // is closed when it is; nil: nobody joins
	overdue  *time.Timer   // disconnects the client if that request gets no response

	once   sync.Once
	closed chan struct{}
}

// Read implements net.Conn. A request begins with its size, key, version and number, in 4, 2, 2
// and 4 bytes.
func (c *joinConn) Read(p []byte) (int, error) {
	if c.left == 0 {
		head, err := c.in.Peek(12)
		if err != nil {
			return 0, c.ended(err)
		}
		c.left = 4 + int(binary.BigEndian.Uint32(head))
		if binary.BigEndian.Uint16(head[4:]) == uint16(kmsg.JoinGroup) {
			c.mu.Lock()
			c.number, c.answered = binary.BigEndian.Uint32(head[8:]), make(chan struct{})
			c.stopTimer()
			c.overdue = time.AfterFunc(longSession, func() { _ = c.Conn.Close() })
			c.mu.Unlock()
		}
	}
	n, err := c.in.Read(p[:min(len(p), c.left)])
	c.left -= n
	if err != nil {
		err = c.ended(err)
	}
	return n, err
}

// ended returns the error that ended the connection, once nobody joins on it.
func (c *joinConn) ended(err error) error {
	c.mu.Lock()
	answered := c.answered
	c.mu.Unlock()
	if answered != nil {
		select {
		case <-answered:
		case <-c.closed:
		case <-time.After(joinEnd):
		}
	}
	return err
}

// Write implements net.Conn. It is called with whole answers, which begin with their size and the
// number of the request.
func (c *joinConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	if c.answered != nil && binary.BigEndian.Uint32(p[4:]) == c.number {
		close(c.answered)
		c.answered = nil
		c.stopTimer()
	}
	c.mu.Unlock()
	return c.Conn.Write(p)
}

// stopTimer requires c.mu.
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
