package txnfunc

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestReplayMustNotMoveWriteAcrossScan(t *testing.T) {
	scan := rkcyimpl.NewStep("index", "list", indextree.CommandScan, rkcyv1.Access_ACCESS_READ, nil, func() *number { return &number{} })
	type calls = []txn.TypedStep[*number]
	function := func(steps calls) txn.Function {
		return body(func(tx txn.Tx) error {
			for _, s := range steps {
				txn.Call(tx, s)
			}
			return nil
		}).function()
	}
	listed, other := add("listed", 1), add("other", 1)
	for name, test := range map[string]struct {
		first, replay calls
		want          State
	}{
		"same order":                {calls{listed, scan}, calls{listed, scan}, Returned},
		"write moves after":         {calls{listed, scan}, calls{scan, listed}, Diverged},
		"write moves before":        {calls{scan, listed}, calls{listed, scan}, Diverged},
		"new write before":          {calls{scan}, calls{listed, scan}, Diverged},
		"new write after":           {calls{scan}, calls{scan, listed}, Returned},
		"write to another instance": {calls{other, listed, scan}, calls{listed, scan, other}, Returned},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, function(test.first))
			w.owner = func(string) string { return w.worker }
			want(t, w.run(), Returned)
			w.visit.Steps = append(w.visit.Steps, &rkcyv1.Step{
				Concern: "index", Key: "list", Command: "insert", Owner: "counter/listed", Result: &rkcyv1.StepResult{},
			})
			w.f = function(test.replay)
			want(t, w.run(), test.want)
		})
	}
}
