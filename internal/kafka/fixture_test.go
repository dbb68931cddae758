package kafka_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func must[T any](t testing.TB) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func noError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func within(t testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

// fixture is a broker connection with a topic for one test.
type fixture struct {
	cfg   kafka.Config
	admin *kafka.Admin
	p     *kafka.Producer
	topic string
	// cooperative selects the rebalance protocol for members created by join.
	cooperative bool
}

func newFixture(t testing.TB, partitions int) *fixture {
	t.Helper()
	return newFixtureOn(t, kafkatest.Config(t), partitions)
}

func newFixtureOn(t testing.TB, cfg kafka.Config, partitions int) *fixture {
	t.Helper()
	b := &fixture{cfg: cfg, topic: kafkatest.Name(t, "stream")}
	b.admin = must[*kafka.Admin](t)(kafka.NewAdmin(b.cfg))
	t.Cleanup(b.admin.Close)
	b.p = must[*kafka.Producer](t)(kafka.NewProducer(b.cfg))
	t.Cleanup(b.p.Close)
	must[[]string](t)(b.admin.EnsureTopics(within(t, 30*time.Second),
		[]kafka.TopicSpec{{Name: b.topic, Partitions: partitions, Replication: 1}}))
	return b
}

func (b *fixture) tp(partition int32) logrecord.TopicPartition {
	return logrecord.TopicPartition{Topic: b.topic, Partition: partition}
}

func (b *fixture) record(partition int32, value string) logrecord.Record {
	return logrecord.Record{Topic: b.topic, Partition: partition, Key: []byte("k"), Value: []byte(value)}
}

// write appends records and waits for their acknowledgement.
func (b *fixture) write(ctx context.Context, t testing.TB, records ...logrecord.Record) {
	t.Helper()
	must[map[logrecord.TopicPartition]int64](t)(b.p.Deliver(ctx, records).Wait(ctx))
}

// values reads partition 0 from an offset to its end, and returns the values
// and the position.
func (b *fixture) values(ctx context.Context, t testing.TB, from int64) ([]string, int64) {
	t.Helper()
	r := must[*kafka.Reader](t)(kafka.NewReader(b.cfg))
	defer r.Close()
	var out []string
	next := must[int64](t)(r.ReadTo(ctx, b.tp(0), from, func(rec logrecord.Record) error {
		out = append(out, string(rec.Value))
		return nil
	}))
	return out, next
}

func (b *fixture) wantValues(ctx context.Context, t testing.TB, want ...string) {
	t.Helper()
	if got, _ := b.values(ctx, t, kafka.OffsetBeginning); !slices.Equal(got, want) {
		t.Errorf("read %q, want %q", got, want)
	}
}

// member is a group member with a polling goroutine. Unless manual is set, it starts each assigned
// partition at the committed offset.
type member struct {
	*kafka.Group
	manual bool

	mu      sync.Mutex
	owned   []logrecord.TopicPartition
	fresh   []logrecord.TopicPartition // owned partitions that have not been started
	taken   []logrecord.TopicPartition // every partition that was ever revoked
	records []logrecord.Record
	lost    bool
	busy    time.Duration // how long the next revocation callback blocks

	stop func()
}

func (m *member) Assigned(tps []logrecord.TopicPartition) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.owned, m.fresh = append(m.owned, tps...), append(m.fresh, tps...)
}

func (m *member) Revoked(tps []logrecord.TopicPartition, lost bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	time.Sleep(m.busy)
	m.busy = 0
	isTaken := func(tp logrecord.TopicPartition) bool { return slices.Contains(tps, tp) }
	m.owned, m.fresh = slices.DeleteFunc(m.owned, isTaken), slices.DeleteFunc(m.fresh, isTaken)
	m.taken = append(m.taken, tps...)
	m.lost = m.lost || lost
}

func (m *member) owns() []logrecord.TopicPartition {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.owned)
}

func (m *member) lostOnce(tp logrecord.TopicPartition) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Contains(m.taken, tp)
}

func (m *member) got() []logrecord.Record {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.records)
}

// join creates a member and polls it until stop is called or the test ends.
func (b *fixture) join(t testing.TB, group string, manual bool) *member {
	t.Helper()
	m := &member{manual: manual}
	m.Group = must[*kafka.Group](t)(kafka.NewGroup(b.cfg, kafka.GroupConfig{
		Group: group, Topics: []string{b.topic}, SessionTimeout: 2 * time.Second, Cooperative: b.cooperative,
	}, m))
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for ctx.Err() == nil {
			records, err := m.Poll(ctx, 100, 20*time.Millisecond)
			if err != nil {
				t.Errorf("poll: %v", err)
				return
			}
			m.mu.Lock()
			m.records = append(m.records, records...)
			fresh := m.fresh
			m.fresh = nil
			m.mu.Unlock()
			if manual || len(fresh) == 0 {
				continue
			}
			positions, err := m.Committed(ctx, fresh)
			for tp, at := range positions {
				if err == nil {
					err = m.Start(tp, max(at.Offset, 0))
				}
			}
			if err != nil && ctx.Err() == nil {
				t.Errorf("start: %v", err)
			}
		}
	}()
	m.stop = sync.OnceFunc(func() { // stops polling without closing the member
		cancel()
		<-done
	})
	t.Cleanup(func() {
		m.stop()
		if err := m.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})
	return m
}

func numbered(n int) []string {
	out := make([]string, n)
	for i := range out {
		out[i] = fmt.Sprintf("%06d", i)
	}
	return out
}
