package locktable_test

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func ExampleQueue() {
	older, younger := txnstate.Age{SubmitMs: 1}, txnstate.Age{SubmitMs: 2, ID: txn.ID{1}}
	var q locktable.Queue[string]
	q.Grant(locktable.Request{Age: younger, Write: true})
	r := locktable.Request{Age: older, Write: true, HoldsOther: true}
	fmt.Println(q.Ask(r) == locktable.Wait) // an older transaction may wait even if it holds a lock
	q.Enqueue(r, "older")
	q.Release(younger)
	w, ok := q.Next()
	fmt.Println(w.Value, ok)
	// Output:
	// true
	// older true
}
