package locktable

import (
	"testing"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A command that has died at a reference check must not restart while the waiter that made it die is still queued.
func TestPlaceholderOfCommandQueuesBehindWaiters(t *testing.T) {
	table := newTable()
	table.Acquire(visit(3), 0, "a", false, nil)
	table.Enqueue(&Waiter{Visit: visit(1), Key: "a", Write: true})
	restart := visit(2)
	restart.Txn.Call = &rkcyv1.Step{Concern: "child", Key: "c", Command: "Adopt"}
	if table.Enqueue(&Waiter{Visit: restart, Key: "a", Placeholder: true}).Ready() {
		t.Error("the placeholder has overtaken the waiter")
	}
}
