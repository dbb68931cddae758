package kafka_test

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
)

func TestOnlyConnectionsToFencedBrokerEnd(t *testing.T) {
	t.Parallel()
	cluster := kafkatest.Cluster(t, kfake.NumBrokers(1))
	live := must[*net.TCPAddr](t)(net.ResolveTCPAddr("tcp", cluster.ListenAddrs()[0]))
	// Like a frozen broker, this one accepts connections, and neither reads nor closes them.
	frozen := must[*net.TCPListener](t)(net.ListenTCP("tcp", &net.TCPAddr{IP: live.IP}))
	defer func() { _ = frozen.Close() }()
	frozenAddr := must[*net.TCPAddr](t)(net.ResolveTCPAddr("tcp", frozen.Addr().String()))
	var fenced atomic.Bool
	var lists atomic.Int64
	cluster.ControlKey(kmsg.Metadata.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		cluster.KeepControl()
		response := request.ResponseKind().(*kmsg.MetadataResponse)
		response.Brokers = []kmsg.MetadataResponseBroker{{NodeID: 0, Host: live.IP.String(), Port: int32(live.Port)}}
		if !fenced.Load() {
			response.Brokers = append(response.Brokers,
				kmsg.MetadataResponseBroker{NodeID: 1, Host: "localhost", Port: int32(frozenAddr.Port)})
		}
		lists.Add(1)
		return response, nil, true
	})
	toLive := must[*net.TCPConn](t)(net.DialTCP("tcp", nil, live))
	defer func() { _ = toLive.Close() }()
	toFrozen := must[*net.TCPConn](t)(net.DialTCP("tcp", nil, frozenAddr))
	defer func() { _ = toFrozen.Close() }()
	hasEnded := func(c net.Conn) bool {
		_ = c.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
		_, err := c.Read(make([]byte, 1))
		return errors.Is(err, io.EOF)
	}

	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	wg.Go(func() {
		if err := kafka.DisconnectFenced(ctx, kafka.Config{Bootstrap: live.String()}); err != nil {
			t.Error(err)
		}
	})
	testkit.Until(t, "the brokers have been listed", func() bool { return lists.Load() >= 6 })
	if hasEnded(toFrozen) {
		t.Fatal("a connection has ended although its broker is only slow")
	}
	fenced.Store(true)
	testkit.Until(t, "the connection to the fenced broker ends", func() bool { return hasEnded(toFrozen) })
	if hasEnded(toLive) {
		t.Error("the connection to another broker has ended too")
	}
}

// A coordinator that has been unreachable still has the ID that the member has abandoned meanwhile.
func TestMemberRemovesItsFormerID(t *testing.T) {
	t.Parallel()
	cluster := kafkatest.Cluster(t, kfake.NumBrokers(1))
	b := newFixtureOn(t, kafka.Config{Bootstrap: cluster.ListenAddrs()[0], MinSession: 4 * time.Minute}, 1)
	g := must[*kafka.Group](t)(kafka.NewGroup(b.cfg,
		kafka.GroupConfig{Group: "g", Topics: []string{b.topic}, Cooperative: true, HeartbeatInterval: 100 * time.Millisecond},
		kafkatest.NopListener{}))
	defer func() { _ = g.Close() }()
	awaitIDOtherThan := func(old string) string {
		testkit.Until(t, "the member has an assignment", func() bool {
			if _, err := g.Poll(t.Context(), 1, 20*time.Millisecond); err != nil {
				t.Fatal(err)
			}
			return !slices.Contains([]string{"", old}, g.MemberID())
		})
		return g.MemberID()
	}
	first := awaitIDOtherThan("")
	// This has the same effect on the library as a session that expires without a coordinator.
	cluster.ControlKey(kmsg.Heartbeat.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		response := request.ResponseKind().(*kmsg.HeartbeatResponse)
		response.ErrorCode = kerr.UnknownMemberID.Code
		return response, nil, true
	})
	awaitIDOtherThan(first) // without the removal, this would take longer than the test waits
}
