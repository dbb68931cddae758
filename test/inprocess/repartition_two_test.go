package inprocess

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/repartition"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Of two concurrent repartitions, one succeeds and the other returns an error.
func TestConcurrentRepartitionsHaveOneWinner(t *testing.T) {
	if testing.Short() {
		t.Skip("repartitions a platform for one rare case")
	}
	t.Parallel()
	w := newWorld(t)
	w.start(t, node.Roles{Processor: true})
	prepare := func(n int) *rollout.Update { return w.prepare(t, t.Context(), n) }
	for range 3 {
		before := w.version(t)
		updates := []*rollout.Update{prepare(5), prepare(6)}
		errs := make(chan error, len(updates))
		for _, u := range updates {
			go func() {
				_, err := repartition.Run(t.Context(), w.stream, w.cfg, u, "test", func(line string) { t.Log(line) })
				errs <- err
			}()
		}
		won := 0
		for range updates {
			err := <-errs
			switch {
			case err == nil:
				won++
			case txn.CodeOf(err) != errcode.Aborted:
				t.Errorf("one repartition failed with %v", err)
			default:
				t.Logf("one repartition failed with %v", err)
			}
		}
		now := w.version(t)
		if won != 1 || now != before+1 {
			t.Fatalf("%d won, and version %d follows on %d", won, now, before)
		}
		if _, err := w.repartition(t, t.Context(), 2); err != nil {
			t.Fatal(err)
		}
	}
}

// A repartition that finds another one in progress gives up without stopping any processor.
func TestSecondRepartitionStopsNoProcessor(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.start(t, node.Roles{Processor: true})
	prepare := func(n int) *rollout.Update { return w.prepare(t, t.Context(), n) }
	before := w.version(t)
	first, same, other := prepare(5), prepare(5), prepare(3)
	// The others come after the first has created its topics, but before it announces the change.
	r := repartition.New(w.stream, w.cfg, first, "first", func(string) {})
	if err := r.Open(t.Context()); err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	for _, late := range []*rollout.Update{same, other} {
		if _, err := repartition.Run(t.Context(), w.stream, w.cfg, late, "late", func(string) {}); txn.CodeOf(err) != errcode.Aborted {
			t.Errorf("second repartition: %v", err)
		}
	}
	done, err := r.Apply(t.Context())
	if err != nil {
		t.Fatalf("first repartition: %v", err)
	}
	for concern, moved := range done.Moved { // its own probes must not be copied
		if moved.Process > 0 {
			t.Errorf("%d records of %s were waiting on an idle platform", moved.Process, concern)
		}
	}
	state, err := registry.Read(t.Context(), w.stream, w.cfg.Names())
	if err != nil {
		t.Fatal(err)
	}
	for _, op := range state.Operations {
		if op.GetAuthor() != "first" && op.GetAction() == registry.ActionRepartition {
			t.Errorf("the second repartition announced %v", op)
		}
	}
	if now := w.version(t); now != before+1 {
		t.Errorf("version %d follows on %d", now, before)
	}
}
