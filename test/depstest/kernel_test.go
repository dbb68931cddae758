package depstest

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

// sagaState matches the expressions that look into the progress of a saga. Package txnstate offers them to the tools
// that display sagas, so no import rule can keep them out of the engine.
var sagaState = regexp.MustCompile(`txnstate\.(IsSaga|Undoing|SagaStep|IsWaiting|IsHalted|IsIrreversible|NeedsUndo|Compensates)\b|` +
	`(\bv|[vV]isit|Visit\(\))\.(Get)?Saga\b|MODE_SAGA|errdetail\.Saga`)

func TestEngineLeavesSagasToTheirDriver(t *testing.T) {
	inDriver := false
	for _, p := range list(t, root) {
		if !isKernel(p) && p.name() != "internal/core/saga" {
			continue
		}
		for _, name := range p.GoFiles {
			source, err := os.ReadFile(filepath.Join(root, p.name(), name))
			if err != nil {
				t.Fatal(err)
			}
			if found := sagaState.Find(source); found != nil && isKernel(p) {
				t.Errorf("%s/%s uses %s; ask the transaction's driver instead", p.name(), name, found)
			} else if found != nil {
				inDriver = true
			}
		}
	}
	if !inDriver {
		t.Error("the pattern matches nothing in package saga")
	}
}
