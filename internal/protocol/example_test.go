package protocol_test

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func ExampleHoldQueue() {
	older, younger := protocol.Age{SubmitMs: 1}, protocol.Age{SubmitMs: 2, ID: txn.ID{1}}
	var q protocol.HoldQueue[string]
	q.Grant(protocol.Request{Age: younger, Write: true})
	r := protocol.Request{Age: older, Write: true, HoldsOther: true}
	fmt.Println(q.Ask(r) == protocol.Wait) // an older transaction may wait even if it holds a lock
	q.Park(r, "older")
	q.Release(younger.ID)
	w, ok := q.Next()
	fmt.Println(w.Value, ok)
	// Output:
	// true
	// older true
}
