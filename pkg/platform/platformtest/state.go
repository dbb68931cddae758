package platformtest

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/order"
	"github.com/rocketcycle/rocketcycle/internal/flows/changehandler"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/storage/kafkalog"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Idle waits until no transaction is in flight, due schedules have run, due scheduled calls have started, source records
// are consumed, and every change has reached the database and the change handlers. It does not wait for
// other timers, external calls or stuck sagas. The test must not submit transactions while Idle runs.
func (p *Platform) Idle() {
	p.t.Helper()
	admin, err := kafka.NewAdmin(p.stream)
	if err != nil {
		p.t.Fatal(err)
	}
	defer admin.Close()
	var before map[logrecord.TopicPartition]int64
	// Probes make the offsets cover direct requests, but only a running processor reads them.
	probed := p.cfg.Processors > 0 && !slices.ContainsFunc(p.Processors, func(x *Processor) bool { return !x.m.killed && !x.m.ended })
	p.await("idle", func(ctx context.Context) (string, error) {
		if !probed {
			if err := kafkalog.Probe(ctx, p.stream, p.processPartitions()); err != nil {
				return "", err
			}
			probed = true
		}
		if left := p.unsent(); left != "" {
			return left, nil
		}
		left, ends, err := p.unread(ctx, admin)
		if err != nil || left != "" {
			before = nil
			return left, err
		}
		// A transaction that is moving between partitions may not show up as lag, but it does
		// advance the end offsets. So wait until two consecutive polls see the same end offsets.
		same := before != nil && maps.Equal(before, ends)
		before = ends
		if !same {
			return "something was written just now", nil
		}
		return "", nil
	})
}

func (p *Platform) processPartitions() (tps []logrecord.TopicPartition) {
	for _, c := range p.router.Config().GetConcerns() {
		tps = append(tps, logrecord.Partitions(p.router.Names().ProcessTopic(c.GetName()), c.GetPartitions())...)
	}
	return tps
}

// unsent returns a reason to wait if a processor has committed changes that it has not yet written
// to the log, and "" otherwise.
func (p *Platform) unsent() string {
	if p.anyProcessor(func(s processor.Status) bool { return s.Sending > 0 }) {
		return "a processor is still sending committed changes"
	}
	return ""
}

// anyProcessor reports whether the status of a running processor meets a condition.
func (p *Platform) anyProcessor(is func(processor.Status) bool) bool {
	meets := func(m *member) bool {
		s, _ := m.node.ProcessorStatus()
		return !m.killed && !m.ended && is(s)
	}
	return meets(p.edge) || slices.ContainsFunc(p.Processors, func(x *Processor) bool { return meets(x.m) })
}

// unread returns a description of the outstanding work: records that a consumer group has not processed yet, and
// schedules that are running or due. The description is "" if there is none. unread also returns the end offsets
// of the process, storage and source topics.
func (p *Platform) unread(ctx context.Context, admin *kafka.Admin) (string, map[logrecord.TopicPartition]int64, error) {
	names := p.router.Names()
	groups := map[string][]logrecord.TopicPartition{}
	var all []logrecord.TopicPartition
	for _, c := range p.router.Config().GetConcerns() {
		for n := range c.GetPartitions() {
			process := logrecord.TopicPartition{Topic: names.ProcessTopic(c.GetName()), Partition: n}
			feed := logrecord.TopicPartition{Topic: names.StorageTopic(c.GetName()), Partition: n}
			groups[names.ProcessGroup()] = append(groups[names.ProcessGroup()], process)
			for _, reader := range topology.Readers(p.router.Config(), c) {
				group := names.ReaderGroup(c, reader)
				groups[group] = append(groups[group], feed)
			}
			all = append(all, process, feed)
		}
	}
	for _, c := range p.router.Config().GetSources() {
		for n := range p.cfg.Partitions {
			tp := logrecord.TopicPartition{Topic: c.GetTopic(), Partition: int32(n)}
			groups[names.SourceGroup(c.GetName())] = append(groups[names.SourceGroup(c.GetName())], tp)
			if !slices.Contains(all, tp) {
				all = append(all, tp)
			}
		}
	}
	ends, err := admin.EndOffsets(ctx, all)
	if err != nil {
		return "", nil, err
	}
	left := map[string]int64{}
	for group, tps := range groups {
		offsets, err := admin.GroupOffsets(ctx, group, tps)
		if err != nil {
			return "", nil, err
		}
		for _, tp := range tps {
			if at := max(offsets[tp], 0); at < ends[tp] {
				left[tp.Topic] += ends[tp] - at
			}
		}
	}
	words, err := p.scheduled(ctx)
	if err != nil {
		return "", nil, err
	}
	for _, topic := range slices.Sorted(maps.Keys(left)) {
		words = append(words, fmt.Sprintf("%d records of %s are unprocessed", left[topic], topic))
	}
	return strings.Join(words, ", "), ends, nil
}

// scheduled returns a description of each schedule that is running or due, and of due scheduled calls.
func (p *Platform) scheduled(ctx context.Context) (words []string, err error) {
	schedules, now := p.router.Config().GetSchedules(), time.Now()
	if p.cfg.Clock != nil {
		now = p.cfg.Clock.Now()
	}
	// After Clock.Advance, the calls may first have to be loaded from the database, which leaves no trace in the log.
	if p.anyProcessor(func(s processor.Status) bool {
		return s.Timers.NextCallMs > 0 && s.Timers.NextCallMs <= now.UnixMilli()
	}) {
		words = append(words, "a scheduled call is due")
	}
	if len(schedules) == 0 {
		return words, nil
	}
	state, err := registry.Read(ctx, p.stream, p.router.Names())
	if err != nil {
		return nil, err
	}
	for _, c := range schedules {
		if due, _ := state.Due(c, now); !due.IsZero() || registry.OpenRun(state.Schedule(c.GetName())) != nil {
			words = append(words, "schedule "+c.GetName()+" runs")
		}
	}
	return words, nil
}

// Waiting returns the transactions that hold a lock, or are waiting for a lock, the database or a timer, and then the
// scheduled calls that are only in the database, up to 1,000 in all. It reflects the last checkpoint, so it may include
// transactions that have just ended.
func (p *Platform) Waiting() []*adminv1.WaitingTransaction {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), p.cfg.Timeout)
	defer cancel()
	out, err := p.admin.ListTransactions(ctx, &adminv1.ListTransactionsRequest{PageSize: 1000})
	if err != nil {
		p.t.Fatal(err)
	}
	return out.GetTransactions()
}

func (p *Platform) definition(name string) platform.Concern {
	p.t.Helper()
	for _, c := range p.application.AllConcerns() {
		if c.Name == name {
			return c
		}
	}
	p.t.Fatalf("the application has no Concern %q", name)
	return platform.Concern{}
}

// Committed returns the committed instances of a Concern, by key. It reads the log, so it includes
// changes that have not reached the database. It waits until the processors have nothing left to
// send, so do not call it under load.
func (p *Platform) Committed(name string) map[string]proto.Message {
	p.t.Helper()
	p.await("changes in the log", func(context.Context) (string, error) { return p.unsent(), nil })
	return p.messages(name, p.feed(name))
}

// Stored returns the instances of a Concern that are in the database, by key. After Idle, they
// equal the result of Committed.
func (p *Platform) Stored(name string) map[string]proto.Message {
	p.t.Helper()
	keys := slices.Collect(maps.Keys(p.feed(name)))
	if p.memory != nil {
		keys = slices.Collect(maps.Keys(p.memory.Rows(name)))
	}
	ctx, cancel := context.WithTimeout(p.t.Context(), p.cfg.Timeout)
	defer cancel()
	found, err := p.db.Load(ctx, name, keys)
	if err != nil {
		p.t.Fatal(err)
	}
	return p.messages(name, found)
}

// feed returns the latest state of each instance in a Concern's storage topic. A deleted instance
// has version 0.
func (p *Platform) feed(name string) map[string]*rkcyv1.Instance {
	p.t.Helper()
	p.definition(name)
	reader, err := kafka.NewReader(p.stream)
	if err != nil {
		p.t.Fatal(err)
	}
	defer reader.Close()
	ctx, cancel := context.WithTimeout(p.t.Context(), p.cfg.Timeout)
	defer cancel()
	out := map[string]*rkcyv1.Instance{}
	var newest order.Newest
	for n := range p.router.Partitions(name) {
		tp := logrecord.TopicPartition{Topic: p.router.Names().StorageTopic(name), Partition: n}
		_, err := reader.ReadTo(ctx, tp, kafka.OffsetBeginning, func(r logrecord.Record) error {
			c := &rkcyv1.Change{}
			if err := proto.Unmarshal(r.Value, c); err != nil {
				return err
			}
			if c.GetKey() != "" && newest.Take(&r) {
				out[c.GetKey()] = c.GetAfter()
			}
			return nil
		})
		if err != nil {
			p.t.Fatal(err)
		}
	}
	return out
}

func (p *Platform) messages(name string, of map[string]*rkcyv1.Instance) map[string]proto.Message {
	p.t.Helper()
	d := p.definition(name)
	out := map[string]proto.Message{}
	for key, i := range of {
		if i.GetVersion() == 0 {
			continue
		}
		m := d.New()
		if err := proto.Unmarshal(i.GetValue(), m); err != nil {
			p.t.Fatalf("%s %q: %v", name, key, err)
		}
		out[key] = m
	}
	return out
}

// Sum returns the sum of a value over all committed instances of a Concern. Use it to check
// invariants, for example that transfers conserve the total balance.
func Sum[M proto.Message](p *Platform, name string, of func(M) int64) (sum int64) {
	p.t.Helper()
	for key, m := range p.Committed(name) {
		typed, ok := m.(M)
		if !ok {
			p.t.Fatalf("%s %q is a %T, which does not match the type parameter of Sum", name, key, m)
		}
		sum += of(typed)
	}
	return sum
}

// checkpointWait is the maximum time that Verify waits for a checkpoint to remove a waiter. It is shorter than
// the default transaction timeout, so that a forgotten waiter is reported before it expires.
const checkpointWait = 10 * time.Second

// Verify waits until the platform is idle, and fails the test if a transaction still holds or waits
// for a lock, or if the database differs from the log.
func (p *Platform) Verify() {
	p.t.Helper()
	p.Idle()
	waiting := p.Waiting()
	// A read that has waited for the database ends without a record that Idle could wait for, and is
	// listed until the next checkpoint.
	isWaiter := func(w *adminv1.WaitingTransaction) bool { return w.GetState() == logreader.StateWaiting }
	for deadline := time.Now().Add(checkpointWait); slices.ContainsFunc(waiting, isWaiter) && time.Now().Before(deadline); {
		p.Idle()
		waiting = p.Waiting()
	}
	for _, w := range waiting {
		if w.GetState() == logreader.StatePrepared || w.GetState() == logreader.StateWaiting {
			p.t.Errorf("transaction %s is still in state %q at %s %q, although the platform is idle",
				w.GetTxnId(), w.GetState(), w.GetConcern(), w.GetKey())
		}
	}
	for _, c := range p.application.AllConcerns() {
		name := c.Name
		committed, stored := p.Committed(name), p.Stored(name)
		for key, want := range committed {
			if got := stored[key]; got == nil || !proto.Equal(got, want) {
				p.t.Errorf("the database differs from the log for %s %q\n  committed %v\n  stored    %v", name, key, want, got)
			}
			delete(stored, key)
		}
		for key, got := range stored {
			p.t.Errorf("the database has a %s %q that is not in the log: %v", name, key, got)
		}
	}
}

// Events returns the events in a topic, as seen with isolation.level=read_committed. The events of
// each instance are in order. Call Idle first to wait for all of them.
func (p *Platform) Events(topic string) (out []proto.Message) {
	p.t.Helper()
	log := p.stream
	log.Extra = map[string]string{"isolation.level": "read_committed"}
	reader, err := kafka.NewReader(log)
	if err != nil {
		p.t.Fatal(err)
	}
	defer reader.Close()
	ctx, cancel := context.WithTimeout(p.t.Context(), p.cfg.Timeout)
	defer cancel()
	for _, t := range p.router.Config().GetEventTopics() {
		for n := range t.GetPartitions() {
			if t.GetName() != topic {
				continue
			}
			_, err := reader.ReadTo(ctx, logrecord.TopicPartition{Topic: topic, Partition: n}, kafka.OffsetBeginning,
				func(r logrecord.Record) error {
					m, err := changehandler.Decode(r)
					out = append(out, m)
					return err
				})
			if err != nil {
				p.t.Fatal(err)
			}
		}
	}
	return out
}
