package kafka_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint/failpointtest"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// scriptedBroker is a broker whose responses a test can replace.
type scriptedBroker struct {
	*kfake.Cluster
	// second is closed when a record with the value "second" has reached the broker's socket.
	second chan struct{}
}

// newScriptedFixture returns a fixture with one partition on a scriptedBroker. Another producer has
// written the record "old" to it.
func newScriptedFixture(t *testing.T) (*fixture, *scriptedBroker) {
	t.Helper()
	s := &scriptedBroker{second: make(chan struct{})}
	seen := sync.OnceFunc(func() { close(s.second) })
	listen := func(network, address string) (net.Listener, error) {
		l, err := devbroker.Listen(network, address)
		return readAheadListener{l, func(data []byte) {
			if bytes.Contains(data, []byte("second")) {
				seen()
			}
		}}, err
	}
	s.Cluster = kafkatest.Cluster(t, kfake.NumBrokers(1), kfake.ListenFn(listen), kfake.GroupMinSessionTimeout(time.Second))
	b := newFixtureOn(t, kafka.Config{Bootstrap: s.ListenAddrs()[0]}, 1)
	// Write a record first: while a partition is empty, this broker accepts only sequence number 0
	// (KAFKA-15591).
	other := must[*kafka.Producer](t)(kafka.NewProducer(b.cfg))
	defer other.Close()
	noError(t, other.Send(within(t, time.Minute), b.topic, 0, nil, []byte("old")))
	return b, s
}

// readAheadListener passes incoming data to its observe function as soon as the data arrives. The
// broker itself does not read a request until it has responded to the previous one.
type readAheadListener struct {
	net.Listener
	observe func([]byte)
}

func (l readAheadListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	chunks := make(chan []byte, 1024)
	go func() {
		defer close(chunks)
		for {
			data := make([]byte, 8<<10)
			n, err := c.Read(data)
			if err != nil {
				return
			}
			l.observe(data[:n])
			chunks <- data[:n]
		}
	}()
	return &readAheadConn{Conn: c, chunks: chunks}, nil
}

type readAheadConn struct {
	net.Conn
	chunks <-chan []byte
	unread []byte
}

func (c *readAheadConn) Read(p []byte) (int, error) {
	if len(c.unread) == 0 {
		c.unread = <-c.chunks
		if c.unread == nil {
			return 0, io.EOF
		}
	}
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

// rejection returns the response of a broker that fails a produce request with code.
func rejection(r kmsg.Request, code *kerr.Error) kmsg.Response {
	request := r.(*kmsg.ProduceRequest)
	response := request.ResponseKind().(*kmsg.ProduceResponse)
	partition := kmsg.NewProduceResponseTopicPartition()
	partition.ErrorCode, partition.BaseOffset = code.Code, -1
	topic := request.Topics[0]
	response.Topics = []kmsg.ProduceResponseTopic{
		{Topic: topic.Topic, TopicID: topic.TopicID, Partitions: []kmsg.ProduceResponseTopicPartition{partition}},
	}
	return response
}

// rejectFirstProduce fails the next produce request with NOT_LEADER_OR_FOLLOWER. It delays that
// response until the record "second" has arrived or ctx ends, and closes the returned channel when
// the first request arrives.
func (s *scriptedBroker) rejectFirstProduce(ctx context.Context) <-chan struct{} {
	first := make(chan struct{})
	s.ControlKey(kmsg.Produce.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		close(first)
		s.SleepControl(func() {
			select {
			case <-s.second:
			case <-ctx.Done():
			}
		})
		return rejection(r, kerr.NotLeaderForPartition), nil, true
	})
	return first
}

// disable switches mechanisms off in the whole process, so the test must not be parallel.
func disable(t *testing.T, switches ...failpoint.Switch) {
	t.Helper()
	for _, s := range switches {
		failpointtest.Disable(s)
	}
	t.Cleanup(failpointtest.Reset)
}

func wantUnknownOutcome(t *testing.T, err error) {
	t.Helper()
	if e, ok := errors.AsType[*txn.Error](err); !ok || e.Details[errdetail.Outcome] != errdetail.OutcomeUnknown {
		t.Errorf("got %v, want an unknown outcome", err)
	}
}

func TestRejectedFirstRecordIsRetriedInOrder(t *testing.T) {
	t.Parallel()
	b, cluster := newScriptedFixture(t)
	ctx := within(t, time.Minute)
	rejected := cluster.rejectFirstProduce(within(t, time.Second)) // use a timeout, since the producer should send no second request
	first := b.p.Deliver(ctx, []logrecord.Record{b.record(0, "first")})
	<-rejected
	b.write(ctx, t, b.record(0, "second"))
	must[map[logrecord.TopicPartition]int64](t)(first.Wait(ctx))
	b.wantValues(ctx, t, "old", "first", "second")
}

// With the failpoint.FirstRecord mechanism disabled, the producer behaves like one that the broker
// has forgotten. The false acknowledgement must be reported as an unknown outcome.
func TestImplicitAckIsAnUnknownOutcome(t *testing.T) {
	// lose sends one record with the given function, and makes the broker drop it.
	lose := func(t *testing.T, send func(context.Context, *fixture) error) error {
		t.Helper()
		b, cluster := newScriptedFixture(t)
		ctx := within(t, time.Minute)
		rejected := cluster.rejectFirstProduce(ctx)
		var err error
		var wg sync.WaitGroup
		wg.Go(func() { err = send(ctx, b) })
		<-rejected
		b.write(ctx, t, b.record(0, "second"))
		wg.Wait()
		b.wantValues(ctx, t, "old", "second")
		return err
	}
	send := func(ctx context.Context, b *fixture) error { return b.p.Send(ctx, b.topic, 0, nil, []byte("first")) }
	t.Run("Send", func(t *testing.T) {
		disable(t, failpoint.FirstRecord)
		wantUnknownOutcome(t, lose(t, send))
	})
	t.Run("Deliver", func(t *testing.T) {
		disable(t, failpoint.FirstRecord)
		err := lose(t, func(ctx context.Context, b *fixture) error {
			_, err := b.p.Deliver(ctx, []logrecord.Record{b.record(0, "first")}).Wait(ctx)
			return err
		})
		if !errors.Is(err, kafka.ErrNoOffset) {
			t.Errorf("got %v, want %v", err, kafka.ErrNoOffset)
		}
	})
	t.Run("unchecked", func(t *testing.T) {
		disable(t, failpoint.FirstRecord, failpoint.AckCheck)
		if err := lose(t, send); err != nil {
			t.Errorf("got %v, want the library's false acknowledgement; has the library been fixed?", err)
		}
	})
}

func TestImplicitAckAbortsTheTransaction(t *testing.T) {
	t.Parallel()
	b, cluster := newScriptedFixture(t)
	ctx := within(t, time.Minute)
	m := b.join(t, "publisher", true)
	testkit.Until(t, "the assignment", func() bool { return len(m.owns()) == 1 })
	m.stop()
	b.cfg.Extra = map[string]string{"batch.num.messages": "1"}
	tx := must[*kafka.Transactor](t)(kafka.NewTransactor(ctx, b.cfg, "publisher"))
	defer tx.Close()
	cluster.rejectFirstProduce(ctx)
	err := tx.Commit(ctx, []logrecord.Record{b.record(0, "first"), b.record(0, "second")}, m.Group,
		map[logrecord.TopicPartition]kafka.Position{b.tp(0): {Offset: 7}})
	if !errors.Is(err, kafka.ErrNoOffset) {
		t.Errorf("got %v, want %v", err, kafka.ErrNoOffset)
	}
	if at := must[map[logrecord.TopicPartition]kafka.Position](t)(m.Committed(ctx,
		[]logrecord.TopicPartition{b.tp(0)})); at[b.tp(0)].Offset >= 0 {
		t.Errorf("the position %v was committed without the first record", at)
	}
}

// After DUPLICATE_SEQUENCE_NUMBER, the library reports the batch's three records at offsets -1, 0
// and 1. None of these may count as an acknowledgement.
func TestDuplicateSequenceIsAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	b, cluster := newScriptedFixture(t)
	ctx := within(t, time.Minute)
	b.cfg.Extra = map[string]string{"linger.ms": "20000", "batch.num.messages": "3", "batch.size": "1000"}
	p := must[*kafka.Producer](t)(kafka.NewProducer(b.cfg))
	defer p.Close()
	noError(t, p.Send(ctx, b.topic, 0, nil, make([]byte, 2000))) // fills a batch, so it does not linger
	cluster.ControlKey(kmsg.Produce.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		return rejection(r, kerr.DuplicateSequenceNumber), nil, true
	})
	var wg sync.WaitGroup
	for range 3 {
		wg.Go(func() { wantUnknownOutcome(t, p.Send(ctx, b.topic, 0, nil, []byte("v"))) })
	}
	wg.Wait()
}

func TestInvalidFirstRecordDoesNotFailTheNext(t *testing.T) {
	t.Parallel()
	b, cluster := newScriptedFixture(t)
	ctx := within(t, time.Minute)
	cluster.ControlKey(kmsg.Produce.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		return rejection(r, kerr.MessageTooLarge), nil, true
	})
	first := b.p.Deliver(ctx, []logrecord.Record{b.record(0, "too large")})
	b.write(ctx, t, b.record(0, "second"))
	if _, err := first.Wait(ctx); err == nil {
		t.Error("the rejected record was acknowledged")
	}
	b.wantValues(ctx, t, "old", "second")
}
