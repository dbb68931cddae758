package writer_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/memstore"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Several writers start and stop while changes arrive.
func TestWriterRestartsApplyEachChangeOnce(t *testing.T) {
	for name, open := range map[string]func(r *rig) storagetest.Target{
		"memory":   func(r *rig) storagetest.Target { return memory(r) },
		"postgres": func(r *rig) storagetest.Target { return database(r, devpostgres.Test(r).NewDatabase(r)) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, 4)
			r.unreliable = true
			target := open(r)
			small := func(c *writer.Config) { c.BatchMax = 37 }
			stop := func() {}
			for range 5 {
				r.random(300)
				_, stopNext := r.start(target, small)
				r.random(200)
				stop() // two writers overlap for a while
				stop = stopNext
			}
			r.random(300)
			r.awaitOffsets()
			r.check(target)
		})
	}
}

// The database commits, but the writer gets an error, as if the connection had been lost.
func TestUnacknowledgedCommitIsAppliedOnce(t *testing.T) {
	r := newRig(t, 3)
	target := memory(r)
	var lost atomic.Int64
	target.After = func(storageapi.Update) error {
		if lost.Add(1)%2 == 1 {
			return errors.New("connection lost")
		}
		return nil
	}
	r.random(2000)
	w, _ := r.start(target, func(c *writer.Config) { c.BatchMax = 100 })
	r.awaitOffsets()
	r.check(target)
	if lost.Load() < 2000/(100+maxCutChanges) {
		t.Errorf("%d commits only", lost.Load())
	}
	r.awaitHealthy(w)
}

// A writer is killed between the database commit and the offset commit. The next writer starts at
// the target's position and commits it to the group.
func TestKilledBeforeOffsetCommit(t *testing.T) {
	r := newRig(t, 1)
	target := memory(r)
	r.random(100)
	_, stop := r.start(target, func(c *writer.Config) { c.TargetName = "elsewhere" }) // commits to another group
	r.awaitCut(target)
	stop()
	r.start(target, nil)
	r.awaitOffsets()
	r.check(target)
	r.random(100)
	r.awaitOffsets()
	r.check(target)
}

// A cut number is written only when all partitions have closed it and all of its changes have arrived.
func TestIncompleteCutNumberIsHeldBack(t *testing.T) {
	r := newRig(t, 2)
	target := memory(r)
	r.random(100)
	w, _ := r.start(target, nil)
	r.awaitOffsets()
	cutNumber, applied := r.cutNumber, len(target.Applied())
	heldBack := func(reason string) {
		t.Helper()
		r.awaitStopped(w, reason)
		if at, n := r.position(target), len(target.Applied()); at.CutNumber != cutNumber || n != applied {
			t.Fatalf("the target has cut number %d and %d changes, want %d and %d", at.CutNumber, n, cutNumber, applied)
		}
	}
	r.send(r.thing("debit", 1))
	late := r.commit(r.thing("credit", 1))
	r.report()
	r.cutNumber = uint64(r.ends[r.cutTopic])
	half := r.progress()
	half.Partitions = half.GetPartitions()[:1]
	r.writeReport(half)
	heldBack("waits for partition 1 of " + storagetest.First)
	r.report()
	heldBack(fmt.Sprintf("%s[%d] waits for change number %d,", r.topic, late, len(r.sent[late])))
	r.write(r.numbers(late, len(r.sent[late]))...)
	r.awaitOffsets()
	r.check(target)
	r.awaitHealthy(w)
}

// A change that precedes a complete cut number in its partition, but belongs to a later one, waits.
// It is not lost if the writer restarts meanwhile.
func TestLaterCutNumberIsPostponed(t *testing.T) {
	r := newRig(t, 1)
	target := memory(r)
	early := r.thing("early", 1)
	r.commit(early)
	early.CutNumber = 2
	r.write(r.numbers(0, 1)...)
	r.put(r.thing("late", 1)) // closes cut number 1
	_, stop := r.start(target, nil)
	r.awaitCut(target)
	stop()
	if rows, at := target.Rows(storagetest.First), r.position(target); len(rows) != 1 || rows["late"] == nil ||
		at.Applied[stored(0)] != (storageapi.AppliedOffset{}) {
		t.Fatalf("the target has the rows %v at %v, want only the late one at offset 0", rows, at.Applied)
	}
	r.closeCut()
	r.start(target, nil)
	r.awaitOffsets()
	if rows := target.Rows(storagetest.First); len(rows) != 2 {
		t.Errorf("the target has the rows %v, want both", rows)
	}
}

// After an outage, the writer catches up in updates of a limited size, and applies each change once.
func TestBacklogIsWrittenInSteps(t *testing.T) {
	r := newRig(t, 3)
	target := memory(r)
	const most = 60
	var away atomic.Bool
	var attempts atomic.Int64
	var largest atomic.Uint64
	target.Before = func(u storageapi.Update) error {
		at, err := target.Position(context.Background())
		var n uint64
		for p, to := range u.To.Applied {
			n += to.Number - at.Applied[p].Number
		}
		largest.Store(max(largest.Load(), n))
		if away.Load() {
			return fmt.Errorf("dial tcp: connection %d refused", attempts.Add(1))
		}
		return err
	}
	var log lockedBuffer
	w, _ := r.start(target, func(c *writer.Config) {
		c.BatchMax, c.RetryMax, c.Logger = most, 5*time.Millisecond, slog.New(slog.NewTextHandler(&log, nil))
	})
	r.random(500)
	r.awaitOffsets()
	away.Store(true)
	r.random(5000)
	testkit.Until(r, "attempts", func() bool { return attempts.Load() > 10 })
	if got := w.Status(storagetest.First); got.Outage == nil || !strings.Contains(got.Failing, "refused") || got.Oldest.IsZero() {
		t.Errorf("the status is %+v", got)
	}
	if n := strings.Count(log.String(), "is unavailable"); n != 1 {
		t.Errorf("logged %d times:\n%s", n, log.String())
	}
	away.Store(false)
	r.awaitOffsets()
	r.check(target)
	if n := largest.Load(); n >= most+maxCutChanges {
		t.Errorf("%d changes in one update, want less than %d", n, most+maxCutChanges)
	}
	r.awaitHealthy(w)
	if got := w.Status(storagetest.First).Changes; got != 5500 {
		t.Errorf("%d changes applied", got)
	}
}

// A backlog of few but large changes is divided by size. An update exceeds BatchBytes by less than one
// cut number.
func TestUpdatesAreBoundedInBytes(t *testing.T) {
	const changeBytes, perEpoch, cutTopic, limit = 50_000, 2, 30, 250_000
	r := newRig(t, 2)
	target := memory(r)
	var largest atomic.Int64
	target.Before = func(u storageapi.Update) error {
		var size int64
		for _, b := range u.Batches {
			for _, c := range b.Changes {
				size += int64(len(c.GetAfter().GetValue()))
			}
		}
		largest.Store(max(largest.Load(), size))
		return nil
	}
	for i := range cutTopic * perEpoch {
		r.send(storagetest.Put(r.kind.Thing(fmt.Sprint(i), map[string]any{"raw": make([]byte, changeBytes)}), 1))
		if (i+1)%perEpoch == 0 {
			r.closeCut()
		}
	}
	r.start(target, func(c *writer.Config) { c.BatchBytes = limit })
	r.awaitOffsets()
	r.check(target)
	if n := largest.Load(); n < limit || n >= limit+perEpoch*changeBytes {
		t.Errorf("the largest update has %d bytes, want between %d and %d", n, limit, limit+perEpoch*changeBytes)
	}
}

// A corrupt record that is read while an update is being retried still stops the writer, and is named.
func TestCorruptRecordIsFoundWhileReadingAhead(t *testing.T) {
	r := newRig(t, 1)
	target := memory(r)
	var attempts atomic.Int64
	target.Before = func(u storageapi.Update) error {
		if len(u.Batches) > 0 && attempts.Add(1) <= 3 {
			time.Sleep(100 * time.Millisecond)
			return errors.New("connection refused")
		}
		return nil
	}
	r.put(r.thing("a", 1))
	before, end := r.cutNumber, r.ends[r.tp(0)]
	r.write(logrecord.Record{Topic: r.topic, Value: []byte{0xff, 0xff, 0xff}})
	r.put(r.thing("b", 1))
	w, _ := r.start(target, func(c *writer.Config) { c.BatchBytes = 1 })
	r.awaitStopped(w, fmt.Sprintf("%s[0]@%d", r.topic, end))
	if at := r.position(target); at.CutNumber > before {
		t.Errorf("the target is at cut number %d, want at most %d", at.CutNumber, before)
	}
}

// A cut number is written in one update, even if it exceeds BatchMax and the limit for reading ahead.
func TestLargeCutNumberIsNotDivided(t *testing.T) {
	r := newRig(t, 2)
	target := memory(r)
	for i := range 80 {
		r.send(storagetest.Put(r.kind.Thing(fmt.Sprint(i), map[string]any{"raw": make([]byte, 500_000)}), 1))
		if i%20 == 0 {
			r.report()
		}
	}
	w, _ := r.start(target, func(c *writer.Config) { c.BatchMax = 5 })
	r.closeCut()
	r.awaitOffsets()
	r.check(target)
	if got := w.Status(storagetest.First); got.Batches != 1 || got.Changes != 80 {
		t.Errorf("%d updates with %d changes, want 1 with 80", got.Batches, got.Changes)
	}
}

// A permanent error blocks the whole database, which resumes when the error is gone.
func TestPermanentErrorBlocksTheTarget(t *testing.T) {
	r := newRig(t, 4)
	target := memory(r)
	var repaired atomic.Bool
	target.Before = func(u storageapi.Update) error {
		for _, b := range u.Batches {
			if !repaired.Load() && slices.ContainsFunc(b.Changes, func(c *rkcyv1.Change) bool { return c.GetKey() == "bad" }) {
				return fmt.Errorf("%w: too odd", storageapi.ErrPermanent)
			}
		}
		return nil
	}
	var log lockedBuffer
	w, _ := r.start(target, func(c *writer.Config) { c.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
	r.random(500)
	r.awaitOffsets()
	before := r.cutNumber
	r.put(r.thing("bad", 1))
	r.random(500)
	r.awaitStopped(w, "too odd")
	if at := r.position(target); at.CutNumber != before {
		t.Errorf("the target is at cut number %d, want %d", at.CutNumber, before)
	}
	if n := strings.Count(log.String(), `level=ERROR msg="the storage worker is blocked; retrying"`); n != 1 {
		t.Errorf("logged %d times:\n%s", n, log.String())
	}
	repaired.Store(true)
	r.awaitOffsets()
	r.check(target)
	r.awaitHealthy(w)
}

// The writer never skips a corrupt record, and logs its position once.
func TestCorruptRecordBlocksTheTarget(t *testing.T) {
	for name, value := range map[string][]byte{"garbage": {0xff, 0xff, 0xff}, "empty": {}} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, 1)
			target := memory(r)
			r.random(100)
			_, stop := r.start(target, nil)
			r.awaitOffsets()
			stop()
			before, end := r.cutNumber, r.ends[r.tp(0)]
			r.write(logrecord.Record{Topic: r.topic, Value: value})
			r.random(100)
			var log lockedBuffer
			w, _ := r.start(target, func(c *writer.Config) { c.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
			where := fmt.Sprintf("%s[0]@%d", r.topic, end)
			r.awaitStopped(w, where)
			if at := r.position(target); at.CutNumber != before || at.Applied[stored(0)].Next != end || at.Diverged != "" {
				t.Errorf("the target is at %+v, want cut number %d and offset %d", at, before, end)
			}
			if n := strings.Count(log.String(), where); n != 1 {
				t.Errorf("logged %d times:\n%s", n, log.String())
			}
		})
	}
}

// After the database is replaced by an empty one, the group offsets go back to 0.
func TestEmptyDatabase(t *testing.T) {
	r := newRig(t, 1)
	first := memory(r)
	r.random(300)
	_, stop := r.start(first, nil)
	r.awaitOffsets()
	stop()
	empty := memory(r)
	empty.Before = func(u storageapi.Update) error {
		if u.To.CutNumber == 0 { // the writer binds the database
			return nil
		}
		return errors.New("the disk is full")
	}
	_, stop = r.start(empty, nil)
	testkit.Until(r, "the offset of an empty database", func() bool {
		got, err := r.admin.GroupOffsets(t.Context(), r.group(), []logrecord.TopicPartition{r.tp(0)})
		if err != nil {
			t.Fatal(err)
		}
		return got[r.tp(0)] == 0
	})
	stop()
	empty.Before = nil
	r.start(empty, nil)
	r.awaitOffsets()
	r.check(empty)
}

// restorable is a target whose contents can be replaced while a writer runs.
type restorable struct {
	current atomic.Pointer[memstore.Memory]
}

func (d *restorable) Apply(ctx context.Context, u storageapi.Update) error {
	return d.current.Load().Apply(ctx, u)
}

func (d *restorable) Position(ctx context.Context) (storageapi.Position, error) {
	return d.current.Load().Position(ctx)
}

func (d *restorable) RejectedRows(ctx context.Context) ([]storageapi.RejectedRow, error) {
	return d.current.Load().RejectedRows(ctx)
}

func (d *restorable) RetryRejected(ctx context.Context) ([]storageapi.RejectedRow, error) {
	return d.current.Load().RetryRejected(ctx)
}

// A running writer brings a restored database up to date, whether or not new changes arrive.
func TestRestoredTargetIsHealed(t *testing.T) {
	for name, changes := range map[string]int{"idle": 0, "busy": 100} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, 2)
			backup := memory(r)
			r.random(200)
			_, stop := r.start(backup, nil)
			r.awaitOffsets()
			stop()
			r.random(300)
			target := &restorable{}
			target.current.Store(memory(r))
			w, _ := r.start(target, nil)
			r.awaitOffsets()
			target.current.Store(backup)
			r.random(changes)
			r.awaitCut(backup)
			r.check(backup)
			r.awaitHealthy(w)
		})
	}
}

// Only one writer of a target writes. Another one takes over when it leaves.
func TestSecondWriterStandsBy(t *testing.T) {
	r := newRig(t, 2)
	target := memory(r)
	active, stopActive := r.start(target, nil)
	standby, stopStandby := r.start(target, nil)
	testkit.Until(r, "two members", func() bool {
		groups, err := r.admin.DescribeGroups(t.Context(), []string{r.group()})
		g := groups[r.group()]
		return err == nil && g.State == "Stable" && len(g.Members) == 2 && len(g.Members[0].Partitions)+len(g.Members[1].Partitions) == 1
	})
	r.random(300)
	r.awaitOffsets()
	if active.Status(storagetest.First).Changes == 0 {
		active, standby, stopActive = standby, active, stopStandby
	}
	if a, s := active.Status(storagetest.First), standby.Status(storagetest.First); a.Changes != 300 || s != (writer.Status{}) {
		t.Errorf("the writers have the statuses %+v and %+v, want 300 changes and nothing", a, s)
	}
	stopActive()
	r.random(200)
	r.awaitOffsets()
	r.check(target)
	if got := standby.Status(storagetest.First).Changes; got != 200 {
		t.Errorf("the second writer has applied %d changes, want 200", got)
	}
}

// A real database is repeatedly killed and frozen.
func TestPostgresFaults(t *testing.T) {
	server := devpostgres.Own(t)
	r := newRig(t, 4)
	target := database(r, server.NewDatabase(t))
	for range 2 {
		r.start(target, func(c *writer.Config) { c.BatchMax, c.ApplyTimeout = 50, time.Second })
	}
	for range 3 {
		r.random(400)
		if err := server.Kill(); err != nil {
			t.Fatal(err)
		}
		r.random(400)
		if err := server.Restart(t.Context()); err != nil {
			t.Fatal(err)
		}
		r.random(400)
		if err := server.Pause(); err != nil {
			t.Fatal(err)
		}
		r.random(400)
		if err := server.Resume(); err != nil {
			t.Fatal(err)
		}
	}
	r.awaitOffsets()
	r.check(target)
	at := r.position(target)
	for p := range r.partitions {
		if want := (storageapi.AppliedOffset{Next: r.ends[r.tp(p)], Number: uint64(len(r.sent[p]))}); at.Applied[stored(p)] != want {
			t.Errorf("the applied offset of partition %d is %v, want %v", p, at.Applied[stored(p)], want)
		}
	}
}

// A writer stops even if the database does not respond.
func TestStopWhileTargetHangs(t *testing.T) {
	r := newRig(t, 1)
	inside := make(chan struct{}, 100)
	target := &hanging{Memory: memory(r), inside: inside}
	r.random(10)
	_, stop := r.start(target, func(c *writer.Config) { c.StopTimeout, c.ApplyTimeout = 50*time.Millisecond, time.Hour })
	<-inside
	stop()
}

type hanging struct {
	*memstore.Memory
	inside chan struct{}
}

func (h *hanging) Apply(ctx context.Context, u storageapi.Update) error {
	if len(u.Batches) == 0 {
		return h.Memory.Apply(ctx, u)
	}
	h.inside <- struct{}{}
	<-ctx.Done()
	return ctx.Err()
}

func TestWriterConfig(t *testing.T) {
	if _, err := writer.New(writer.Config{BatchMax: -1}); err == nil {
		t.Error("no error")
	}
}

// slowRows is a target that needs a fixed time for each change.
type slowRows struct {
	*memstore.Memory
	perChange time.Duration
}

func (s slowRows) Apply(ctx context.Context, u storageapi.Update) error {
	for _, b := range u.Batches {
		if err := supervise.Sleep(ctx, time.Duration(len(b.Changes))*s.perChange); err != nil {
			return err
		}
	}
	return s.Memory.Apply(ctx, u)
}

// An update that times out is retried with fewer changes. If it is a single cut, it is retried with more time.
func TestSlowTargetAdvances(t *testing.T) {
	for name, c := range map[string]struct{ cuts, each int }{"many cuts": {30, 10}, "one cut": {1, 100}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t, 1)
			for i := range c.cuts * c.each {
				r.send(r.thing(fmt.Sprint(i), 1))
				if (i+1)%c.each == 0 {
					r.closeCut()
				}
			}
			target := slowRows{memory(r), 10 * time.Millisecond}
			var log lockedBuffer
			w, _ := r.start(target, func(c *writer.Config) {
				c.ApplyTimeout, c.Logger = 800*time.Millisecond, slog.New(slog.NewTextHandler(&log, nil))
			})
			r.awaitOffsets()
			r.check(target.Memory)
			r.awaitHealthy(w)
			if text := log.String(); !strings.Contains(text, "is slow") || strings.Contains(text, "is unavailable") {
				t.Errorf("the log does not blame a slow database:\n%s", text)
			}
			if got := w.Status(storagetest.First).Batches; c.cuts > 1 && got < 2 {
				t.Errorf("%d updates, want the retry to be smaller", got)
			}
		})
	}
}

// A stalled update shows as lag while it runs, and the database's statement_timeout does not end it.
func TestStalledUpdateShowsAsLag(t *testing.T) {
	r := newRig(t, 1)
	dsn := devpostgres.Test(t).NewDatabase(t)
	target := database(r, dsn)
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.Background()) }()
	execute := func(sql string) {
		t.Helper()
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	// The trigger waits for an advisory lock.
	execute(`SELECT pg_advisory_lock(1);
CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
	IF current_setting('statement_timeout') <> '0' THEN RAISE 'a statement_timeout applies'; END IF;
	PERFORM pg_advisory_xact_lock(1);
	RETURN NEW;
END $$;
CREATE TRIGGER slow BEFORE INSERT ON ` + storagetest.Mappings(r.kind)[0].Table + ` FOR EACH ROW EXECUTE FUNCTION slow();
DO $$ BEGIN EXECUTE format('ALTER DATABASE %I SET statement_timeout = 60000', current_database()); END $$`)
	r.put(r.thing("a", 1))
	w, _ := r.start(target, nil)
	testkit.Until(t, "the update waits", func() bool {
		var waits bool
		err := conn.QueryRow(t.Context(), `SELECT EXISTS (SELECT FROM pg_stat_activity
WHERE datname = current_database() AND wait_event = 'advisory')`).Scan(&waits)
		return err == nil && waits
	})
	if w.Status(storagetest.First).Oldest.IsZero() {
		t.Error("the status shows no unwritten change")
	}
	execute("SELECT pg_advisory_unlock(1)")
	r.awaitOffsets()
	r.check(target)
}
