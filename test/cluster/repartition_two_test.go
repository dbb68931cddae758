package cluster

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/repartition"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// Of two concurrent repartitions, one succeeds and the other returns an error.
func TestConcurrentRepartitionsHaveOneWinner(t *testing.T) {
	if testing.Short() {
		t.Skip("repartitions a platform for one rare case")
	}
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	w.Start(t, node.Roles{Processor: true})
	prepare := func(n int) *rollout.Update { return w.PrepareRepartition(t, t.Context(), n) }
	for range 3 {
		before := version(w, t)
		updates := []*rollout.Update{prepare(5), prepare(6)}
		errs := make(chan error, len(updates))
		for _, u := range updates {
			go func() {
				_, err := repartition.Run(t.Context(), w.Kafka, w.Config, u, "test", func(line string) { t.Log(line) })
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
		now := version(w, t)
		if won != 1 || now != before+1 {
			t.Fatalf("%d won, and version %d follows on %d", won, now, before)
		}
		if _, err := w.Repartition(t, t.Context(), 2); err != nil {
			t.Fatal(err)
		}
	}
}

// A repartition that finds another one in progress gives up without stopping any processor.
func TestSecondRepartitionStopsNoProcessor(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	w.Start(t, node.Roles{Processor: true})
	prepare := func(n int) *rollout.Update { return w.PrepareRepartition(t, t.Context(), n) }
	before := version(w, t)
	first, same, other := prepare(5), prepare(5), prepare(3)
	// The others come after the first has created its topics, but before it announces the change.
	r := repartition.New(w.Kafka, w.Config, first, "first", func(string) {})
	if err := r.Open(t.Context()); err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	for _, late := range []*rollout.Update{same, other} {
		if _, err := repartition.Run(t.Context(), w.Kafka, w.Config, late, "late", func(string) {}); txn.CodeOf(err) != errcode.Aborted {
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
	state, err := registry.Read(t.Context(), w.Kafka, w.Config.Names())
	if err != nil {
		t.Fatal(err)
	}
	for _, op := range state.Operations {
		if op.GetAuthor() != "first" && op.GetAction() == registry.ActionRepartition {
			t.Errorf("the second repartition announced %v", op)
		}
	}
	if now := version(w, t); now != before+1 {
		t.Errorf("version %d follows on %d", now, before)
	}
}
