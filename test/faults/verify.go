package faults

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/kafkalog"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// row is the state of one instance, as found either in the storage topics (the change feed) or in the database.
type row struct {
	entries string
	version uint64
}

// feed summarizes the contents of the storage topics.
type feed struct {
	last map[isolation.Object]row
	// ops maps an operation's number to the entry that it added to each instance.
	ops map[int64]map[isolation.Object]string
	// faults lists the violations found in the feed itself.
	faults []string
}

func (f *feed) fault(format string, args ...any) {
	f.faults = append(f.faults, fmt.Sprintf(format, args...))
}

func newFeed() *feed {
	return &feed{last: map[isolation.Object]row{}, ops: map[int64]map[isolation.Object]string{}}
}

// add adds a change of o, which the record r contains. It checks that the versions of each instance
// are consecutive from 1, and that each version appends exactly one entry.
func (f *feed) add(r logrecord.Record, o isolation.Object, now row) error {
	before := f.last[o]
	f.last[o] = now
	if now.version != before.version+1 {
		f.fault("%s[%d]@%d: %v: version %d follows %d", r.Topic, r.Partition, r.Offset, o, now.version, before.version)
	}
	if before.version == 0 {
		return nil // the first version creates the instance, so no operation appended to it
	}
	added, is := strings.CutPrefix(now.entries, before.entries+" ")
	if !is || strings.Contains(added, " ") {
		f.fault("%s[%d]@%d: %v: %q is not one entry more than %q",
			r.Topic, r.Partition, r.Offset, o, tail(now.entries), tail(before.entries))
		return nil
	}
	list, _, err := entries(&instance{Paths: []string{added}})
	if err != nil {
		return err
	}
	op := list[0].op
	if f.ops[op] == nil {
		f.ops[op] = map[isolation.Object]string{}
	}
	if _, twice := f.ops[op][o]; twice {
		f.fault("%s[%d]@%d: operation %d took effect twice on %v", r.Topic, r.Partition, r.Offset, op, o)
	}
	f.ops[op][o] = added
	return nil
}

// feedReader reads the storage topics incrementally. The zero value starts at their beginning.
type feedReader struct {
	next      [len(concerns)][partitions]int64
	sequences [len(concerns)][partitions]logrecord.Sequence
}

// read calls add for each change that was written since the previous call.
func (fr *feedReader) read(ctx context.Context, cfg kafka.Config, s site, add func(logrecord.Record, isolation.Object, row) error) error {
	reader, err := kafka.NewReader(cfg)
	if err != nil {
		return err
	}
	defer reader.Close()
	names := s.platform().Names()
	for i, c := range concerns {
		for p := range int32(partitions) {
			tp, sequence := logrecord.TopicPartition{Topic: names.StorageTopic(c), Partition: p}, &fr.sequences[i][p]
			if *sequence == (logrecord.Sequence{}) {
				sequence.Begin(0)
			}
			next, err := reader.ReadTo(ctx, tp, fr.next[i][p], func(r logrecord.Record) error {
				if !sequence.Take(&r) {
					return nil
				}
				change, m := &rkcyv1.Change{}, newInstance()
				if err := proto.Unmarshal(r.Value, change); err != nil || change.GetKey() == "" {
					return err
				}
				if err := proto.Unmarshal(change.GetAfter().GetValue(), m); err != nil {
					return err
				}
				return add(r, isolation.Object{Concern: c, Key: change.GetKey()},
					row{strings.Join(m.GetPaths(), " "), change.GetAfter().GetVersion()})
			})
			if err != nil {
				return fmt.Errorf("%s[%d]: %w", tp.Topic, p, err)
			}
			fr.next[i][p] = next
		}
	}
	return nil
}

// readFeed reads the storage topics from their beginning.
func readFeed(ctx context.Context, cfg kafka.Config, s site) (*feed, error) {
	f := newFeed()
	return f, new(feedReader).read(ctx, cfg, s, f.add)
}

func tail(s string) string { return s[max(0, len(s)-60):] }

// judge compares the outcomes that the clients saw with the change feed, and returns a description
// of each violation.
func (l *load) judge(f *feed) (wrong []string) {
	wrong = append(wrong, f.faults...)
	known := map[int64]bool{}
	for _, o := range l.ops {
		known[o.number] = true
		want, got := o.writes(), f.ops[o.number]
		if i := slices.IndexFunc(o.responses, func(r response) bool { return r != o.responses[0] }); i >= 0 {
			wrong = append(wrong, fmt.Sprintf("operation %d with key %s got different responses: %v, then %v",
				o.number, o.key, o.responses[0], o.responses[i]))
		}
		outcome, missing := o.finalOutcome(), 0
		for at, e := range want {
			switch found, is := got[at]; {
			case !is:
				missing++
			case found != e:
				wrong = append(wrong, fmt.Sprintf("operation %d entered %q into %v, not %q", o.number, found, at, e))
			}
		}
		switch {
		case len(want) == 0:
		case len(got) > len(want):
			wrong = append(wrong, fmt.Sprintf("operation %d is in %v, but should be only in %v", o.number, got, want))
		case outcome == isolation.OK && missing > 0:
			wrong = append(wrong, fmt.Sprintf("operation %d was acknowledged, and %d of %d effects are lost: %v",
				o.number, missing, len(want), o.steps))
		case outcome == isolation.Failed && len(got) > 0:
			wrong = append(wrong, fmt.Sprintf("operation %d was refused (%v) and took effect: %v", o.number, o.err, got))
		case missing > 0 && missing < len(want):
			wrong = append(wrong, fmt.Sprintf("operation %d is torn: %d of %d effects are present", o.number, len(want)-missing, len(want)))
		}
	}
	for op, at := range f.ops {
		if !known[op] {
			wrong = append(wrong, fmt.Sprintf("operation %d, which no client sent, is in %v", op, at))
		}
	}
	var sum int64
	for o, r := range f.last {
		_, n, err := entries(&instance{Paths: strings.Fields(r.entries)})
		if err != nil {
			wrong = append(wrong, err.Error())
		}
		if n < 0 {
			wrong = append(wrong, fmt.Sprintf("%v has %d", o, n))
		}
		if o.Concern == left || o.Concern == right {
			sum += n
		}
	}
	if want := int64(2 * perConcern * purse); sum != want {
		wrong = append(wrong, fmt.Sprintf("all accounts together have %d, want %d", sum, want))
	}
	return wrong
}

// settle waits until all input is processed and no locks remain, so that operations with an unknown
// outcome have ended.
func settle(a *arena) {
	a.t.Helper()
	names := a.site.platform().Names()
	for _, c := range concerns {
		testkit.Eventually(a.t, "the probes are written", func() error {
			return kafkalog.Probe(a.t.Context(), a.stream(), logrecord.Partitions(names.ProcessTopic(c), partitions))
		})
	}
	testkit.Eventually(a.t, "all locks are released", func() error {
		for _, c := range concerns {
			if n, err := audit.Lag(a.t.Context(), a.stream(), names.ProcessGroup(), names.ProcessTopic(c),
				partitions); err != nil || n > 0 {
				return fmt.Errorf("the processors of Concern %s still lag by %d offsets (error: %w)", c, n, err)
			}
		}
		for _, c := range concerns {
			locks, err := audit.OpenLocks(a.t.Context(), a.stream(), names.StateTopic(c), partitions)
			if err != nil || len(locks) > 0 {
				return fmt.Errorf("the Concern %s still has locks or waiters: %v (error: %w)", c, locks, err)
			}
		}
		return nil
	})
}

// verify checks all invariants after a scenario, and that the number of successful operations is at
// least the given minimum. The edges passed to it must still be running.
func (l *load) verify(a *arena, want int, edges ...*process) {
	t := l.t
	t.Helper()
	replayed := l.replay(edges)
	l.readAll(edges[0])
	settle(a)
	var f *feed
	testkit.Eventually(t, "the feed is read", func() (err error) {
		f, err = readFeed(t.Context(), a.stream(), a.site)
		return err
	})
	report, caughtUp := l.compare(a, f, edges)
	a.verifyDatabase()
	if n := l.recorder.Succeeded(); n < want {
		t.Errorf("%d operations succeeded, want at least %d", n, want)
	}
	t.Logf("MEASURED %s: %d ok, %d failed, %d unknown (%d of them seen), %d replayed; longest pause %v; rows complete after %v",
		strings.TrimPrefix(t.Name(), "TestChaos/"), report.OK, report.Failed, report.Unknown, report.Observed, replayed,
		l.longestPause().Round(10*time.Millisecond), caughtUp.Round(10*time.Millisecond))
}

// readAll adds a successful read of every instance to the recorded history. Each read blocks until
// any transaction that is still writing the instance has ended.
func (l *load) readAll(edge *process) {
	l.t.Helper()
	c := edge.connect()
	l.forEach("read", func(o isolation.Object) error {
		op, err := l.do(clients, c, []step{{Concern: o.Concern, Key: o.Key, Command: commandLook}})
		if err != nil {
			l.t.Error(err)
			return nil
		}
		return op.err
	})
}

// compareEdge reads every instance through an edge, without recording the reads, and compares it
// with the feed.
func (l *load) compareEdge(edge *process, f *feed) (differences error) {
	l.t.Helper()
	c := edge.connect()
	var mu sync.Mutex
	l.forEach("read", func(o isolation.Object) error {
		answer, err := call(l.t.Context(), c, []step{{Concern: o.Concern, Key: o.Key, Command: commandLook}})
		if err != nil {
			return err
		}
		if got := strings.Join(answer[0], " "); got != f.last[o].entries {
			mu.Lock()
			defer mu.Unlock()
			differences = errors.Join(differences, fmt.Errorf("%s: %v is %q, the feed has %q",
				edge.name, o, tail(got), tail(f.last[o].entries)))
		}
		return nil
	})
	return differences
}

// compare checks the clients' history for anomalies, and compares it, the edges and the database
// with f, which must contain all changes of the load. It returns the isolation checker's report, and
// how long it waited for the database.
func (l *load) compare(a *arena, f *feed, edges []*process) (report *isolation.Report, caughtUp time.Duration) {
	t := l.t
	t.Helper()
	wrong := l.judge(f)
	for i, w := range wrong {
		if i == 12 {
			t.Errorf("and %d more", len(wrong)-i)
			break
		}
		t.Error(w)
	}
	for _, e := range edges {
		if err := l.compareEdge(e, f); err != nil {
			t.Error(err)
		}
	}
	began := time.Now()
	testkit.Eventually(t, "the database matches the feed", func() error { return a.compareRows(f, l.prefix) })
	caughtUp = time.Since(began)

	h := l.recorder.History()
	report, err := isolation.Check(h)
	if err != nil {
		t.Fatal(err)
	}
	if !report.Valid() {
		t.Error(report)
	}
	if linear := isolation.Linearizable(h, 3*time.Second); !linear.Valid() {
		t.Error(linear)
	}
	return report, caughtUp
}

// longestPause returns the longest interval between two successful operations.
func (l *load) longestPause() (longest time.Duration) {
	var ends []time.Time
	for _, o := range l.ops {
		if o.outcome == isolation.OK {
			ends = append(ends, o.ended)
		}
	}
	slices.SortFunc(ends, time.Time.Compare)
	for i := 1; i < len(ends); i++ {
		longest = max(longest, ends[i].Sub(ends[i-1]))
	}
	return longest
}

// slowestSince returns the longest duration of the operations that have ended since the given time.
func (l *load) slowestSince(since time.Time) (slowest time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, o := range l.ops {
		if o.ended.After(since) {
			slowest = max(slowest, o.ended.Sub(o.began))
		}
	}
	return slowest
}

// compareRows compares the feed with the rows whose keys have the given prefix.
func (a *arena) compareRows(f *feed, prefix string) error {
	ctx := a.t.Context()
	conn, err := pgx.Connect(ctx, a.directDSN)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	found := 0
	for _, c := range concerns {
		rows, err := conn.Query(ctx, "SELECT id, entries, rkcy_version FROM "+table(c)+" WHERE starts_with(id, $1)", prefix)
		if err != nil {
			return err
		}
		var id, text string
		var version int64
		if _, err := pgx.ForEachRow(rows, []any{&id, &text, &version}, func() error {
			found++
			want := f.last[isolation.Object{Concern: c, Key: id}]
			if got := (row{text, uint64(version)}); got != want {
				return fmt.Errorf("row %s/%s has version %d and entries %q, but the change feed has version %d and entries %q",
					c, id, got.version, tail(got.entries), want.version, tail(want.entries))
			}
			return nil
		}); err != nil {
			return err
		}
	}
	if found != len(f.last) {
		return fmt.Errorf("the database has %d rows, but the change feed has %d instances", found, len(f.last))
	}
	return nil
}

// stream returns the Kafka configuration with which the test reads the log, bypassing any proxy.
func (a *arena) stream() kafka.Config {
	return node.Stream(site{Bootstrap: a.directKafka, Name: a.site.Name}.platform(), "chaos-verify", slog.New(slog.DiscardHandler))
}
