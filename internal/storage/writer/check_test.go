package writer_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/consistentcut"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// beforeTruncation returns the position of a database that has applied a report at offset 0, which
// the cut topic has since lost and replaced with another one.
func beforeTruncation(r *rig) storageapi.Position {
	r.Helper()
	f, err := consistentcut.Decode(nil)
	if err != nil {
		r.Fatal(err)
	}
	if err := f.Add(r.marshal(&rkcyv1.CutReport{TimeMs: 1})); err != nil {
		r.Fatal(err)
	}
	state, err := f.Encode()
	if err != nil {
		r.Fatal(err)
	}
	return storageapi.Position{Log: r.log(), CutNumber: f.CutNumber(), Frontier: state}
}

// trim deletes the first records of partition 0.
func trim(r *rig) {
	r.Helper()
	if err := r.admin.DeleteRecordsBefore(r.Context(), map[logrecord.TopicPartition]int64{r.tp(0): 10}); err != nil {
		r.Fatal(err)
	}
}

// mismatch is a database that cannot continue with the log.
type mismatch struct {
	name string
	// position returns the position of the database. It may also damage the log.
	position func(*rig) storageapi.Position
	reason   string
	// diverged is true if the writer must mark the database, and fatal if a Guard must fail.
	diverged, fatal bool
}

func mismatches() []mismatch {
	return []mismatch{
		{name: "another platform", reason: "recover --clone", fatal: true, position: func(*rig) storageapi.Position {
			return storageapi.Position{Log: storageapi.Log{Platform: "other", Environment: "test", ID: "other"}, CutNumber: 1}
		}},
		{name: "wiped brokers", reason: "they were wiped", fatal: true, position: func(r *rig) storageapi.Position {
			log := r.log()
			log.ID = "former"
			return storageapi.Position{Log: log, CutNumber: 1}
		}},
		{
			name: "truncated and regrown cut topic", reason: "is not the one that the database has applied",
			diverged: true, fatal: true, position: beforeTruncation,
		},
		{name: "short storage topic", reason: "the topic ends at offset", fatal: true, position: func(r *rig) storageapi.Position {
			return storageapi.Position{
				Log: r.log(), CutNumber: 1,
				Applied: map[storageapi.Partition]storageapi.AppliedOffset{stored(0): {Next: 1_000_000, Number: 1_000_000}},
			}
		}},
		{name: "trimmed storage topic", reason: writer.ErrTrimmed.Error(), position: func(r *rig) storageapi.Position {
			trim(r)
			return storageapi.Position{Log: r.log(), CutNumber: 1}
		}},
	}
}

func TestWriterRefusesMismatchedDatabase(t *testing.T) {
	for _, c := range mismatches() {
		t.Run(c.name, func(t *testing.T) {
			r := newRig(t, 1)
			r.random(50)
			before := c.position(r)
			target := memoryAt(r, before)
			w, stop := r.start(target, nil)
			r.awaitStopped(w, c.reason)
			stop()
			at := r.position(target)
			if at.Log != before.Log || at.CutNumber != before.CutNumber || len(target.Applied()) > 0 {
				t.Errorf("the target has moved from %+v to %+v", before, at)
			}
			if (at.Diverged != "") != c.diverged || c.diverged && strings.Count(at.Diverged, storageapi.RecoverRemedy) != 1 {
				t.Errorf("the mark is %q; want one that names the remedy: %v", at.Diverged, c.diverged)
			}
		})
	}
}

// Repeated checks share one client until one of them fails.
func TestChecksReuseTheirClient(t *testing.T) {
	r := newRig(t, 1)
	target := memory(r)
	r.random(50)
	r.start(target, nil)
	r.awaitOffsets()
	reader, err := kafka.NewReader(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	client := func(at storageapi.Position, want error) kafka.OffsetLister {
		t.Helper()
		if err := writer.CheckWith(t.Context(), reader, r.published, at); !errors.Is(err, want) {
			t.Fatalf("the check returned %v, want %v", err, want)
		}
		admin, err := reader.Admin()
		if err != nil {
			t.Fatal(err)
		}
		return admin
	}
	first := client(r.position(target), nil)
	if client(r.position(target), nil) != first {
		t.Error("the second check has used another client")
	}
	if client(beforeTruncation(r), consistentcut.ErrDiverged) == first {
		t.Error("the client was kept after a failure")
	}
	client(r.position(target), nil)
}

// A new owner resumes before a change that its predecessor has reported.
func TestContradictoryReportMarksTheDatabase(t *testing.T) {
	r := newRig(t, 1)
	target := memory(r)
	r.random(50)
	w, _ := r.start(target, nil)
	r.awaitOffsets()
	takeover := r.progress()
	p := takeover.GetPartitions()[0]
	takeover.CutNumber, p.Epoch, p.Start, p.Changes = 0, 2, 49, 49
	r.writeReport(takeover)
	r.awaitStopped(w, "the database has diverged from the log")
	if at := r.position(target); at.CutNumber != r.cutNumber || !strings.Contains(at.Diverged, "resumed after change 49") ||
		!strings.Contains(at.Diverged, storageapi.RecoverRemedy) {
		t.Errorf("the target is at %+v", at)
	}
	r.check(target)
}

func TestGuardStopsOnlyIfTheLogCannotCatchUp(t *testing.T) {
	for _, c := range mismatches() {
		t.Run(c.name, func(t *testing.T) {
			r := newRig(t, 1)
			r.random(50)
			g := &writer.Guard{Log: r.cfg, Published: r.config, Target: memoryAt(r, c.position(r))}
			err := g.Poll(t.Context())
			if c.fatal && (txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), c.reason)) ||
				!c.fatal && err != nil {
				t.Errorf("Poll returned %v; want a failure with %q: %v", err, c.reason, c.fatal)
			}
			if (g.Position() == nil) != c.fatal {
				t.Errorf("the position is %+v", g.Position())
			}
		})
	}
}

// A recovered log lacks the earlier rows, so an empty database would never become complete.
func TestRecoveredLogRefusesEmptyDatabase(t *testing.T) {
	r := newRig(t, 1)
	config := proto.CloneOf(r.config())
	if err := writer.Check(t.Context(), r.cfg, config, storageapi.Position{}); err != nil {
		t.Fatalf("a log with all changes: %v", err)
	}
	config.Recovered = true
	if err := writer.Check(t.Context(), r.cfg, config, storageapi.Position{}); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Errorf("an empty database: got %v, want FAILED_PRECONDITION", err)
	}
	if err := writer.Check(t.Context(), r.cfg, config, storageapi.Position{Log: r.log()}); err != nil {
		t.Errorf("the recovered database: %v", err)
	}
}

func TestNewDatabaseIsRefusedOnlyWhileAnotherIsWritten(t *testing.T) {
	r := newRig(t, 1)
	poll := func(target storageapi.Target) *writer.Guard {
		g := &writer.Guard{Log: r.cfg, Published: r.config, Target: target}
		if err := g.Poll(t.Context()); err != nil {
			t.Fatal(err)
		}
		return g
	}
	first := memory(r)
	own, other := poll(first), poll(memory(r))
	if err := own.CheckNew(t.Context(), r.targetName, 0); err != nil {
		t.Errorf("a new platform: %v", err)
	}
	r.random(10)
	_, stop := r.start(first, nil)
	r.awaitOffsets()
	if err := own.CheckNew(t.Context(), r.targetName, 0); err != nil {
		t.Errorf("a database that was bound after the poll: %v", err)
	}
	if err := other.CheckNew(t.Context(), r.targetName, 0); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Errorf("a second database: got %v, want FAILED_PRECONDITION", err)
	}
	unsure := poll(memory(r))
	unsure.Target = unreachable{}
	if err := unsure.CheckNew(t.Context(), r.targetName, 0); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Errorf("a second database that fails during the check: got %v, want FAILED_PRECONDITION", err)
	}
	// The worker leaves its group during the check, as a killed one does when its session expires.
	checked := make(chan error, 1)
	go func() { checked <- other.CheckNew(t.Context(), r.targetName, time.Minute) }()
	select {
	case err := <-checked:
		t.Fatalf("the check did not wait for the worker: %v", err)
	case <-time.After(300 * time.Millisecond):
	}
	stop()
	if err := <-checked; err != nil {
		t.Errorf("the replacement of a lost database: %v", err)
	}
}

func TestCheckCoversUnfinishedRetiredPartitions(t *testing.T) {
	r := newRig(t, 1)
	r.random(50)
	end := r.ends[r.tp(0)]
	r.retire()
	check := func(next int64, want error) {
		t.Helper()
		at := storageapi.Position{Log: r.log(), Applied: map[storageapi.Partition]storageapi.AppliedOffset{stored(0): {Next: next}}}
		if err := writer.Check(t.Context(), r.cfg, r.published, at); !errors.Is(err, want) ||
			err != nil && txn.CodeOf(err) != errcode.FailedPrecondition {
			t.Errorf("at offset %d of %d: error %v, want %v", next, end, err, want)
		}
	}
	check(0, nil)
	trim(r)
	check(9, writer.ErrTrimmed)
	check(10, nil)
	if err := r.admin.DeleteTopics(t.Context(), []string{r.topic}); err != nil {
		t.Fatal(err)
	}
	check(end-1, writer.ErrTrimmed)
	check(end, nil)
	if plan, err := r.planReplay(boundMemory(r), time.Time{}); err != nil || !errors.Is(plan.Damage, writer.ErrTrimmed) {
		t.Errorf("got the plan %+v and the error %v, want a replay up to the damage", plan, err)
	}
}

// unreachable is a target that does not reveal its position.
type unreachable struct{ storageapi.Target }

func (unreachable) Position(context.Context) (storageapi.Position, error) {
	return storageapi.Position{}, errors.New("connection refused")
}

func TestGuardFollowsTheTargetUntilItIsMarked(t *testing.T) {
	r := newRig(t, 1)
	target := memory(r)
	g := &writer.Guard{Log: r.cfg, Published: r.config, Target: unreachable{target}}
	if err := g.Poll(t.Context()); err != nil || g.Position() != nil {
		t.Fatalf("an unavailable database gave %v at %+v", err, g.Position())
	}
	g.Target = target
	if err := g.Poll(t.Context()); err != nil || g.Position() == nil || g.Position().CutNumber != 0 {
		t.Fatalf("a new database gave %v at %+v", err, g.Position())
	}
	r.random(50)
	_, stop := r.start(target, nil)
	r.awaitOffsets()
	stop()
	if err := g.Poll(t.Context()); err != nil || g.Position().CutNumber != r.cutNumber {
		t.Fatalf("a current database gave %v at %+v", err, g.Position())
	}
	at := r.position(target)
	at.Diverged = "records were lost"
	if err := target.Apply(t.Context(), storageapi.Update{From: at.CutNumber, To: at}); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := g.Run(ctx); txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), at.Diverged) {
		t.Errorf("Run returned %v, want the mark", err)
	}
}
