package txnsubmit_test

import (
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
)

type ignoredReceipt struct{}

func (ignoredReceipt) Sent(error) {}

func TestSingleCallsShareBatchesOnlyWhileOwnerIsBusy(t *testing.T) {
	var sizes []int
	var confirm []func()
	a := txnsubmit.NewAggregator(nil, func(batches []txnstate.Requests, done func(int, error)) {
		for i, b := range batches {
			sizes, confirm = append(sizes, len(b)), append(confirm, func() { done(i, nil) })
		}
	})
	send := func(n int) {
		for range n {
			a.Add(t.Context(), &txnstate.Request{}, ignoredReceipt{})
			a.Flush()
		}
	}
	confirmFirst := func(n int) {
		for range n {
			next := confirm[0]
			confirm = confirm[1:]
			next()
		}
	}
	expect := func(when string, want ...int) {
		t.Helper()
		if !slices.Equal(sizes, want) {
			t.Fatalf("%s: the owner got batches of %v, want %v", when, sizes, want)
		}
		sizes = nil
	}
	send(28)
	expect("under a light load", 1, 1, 1, 1, 1, 1, 1, 1)
	confirmFirst(8)
	expect("when the window has room", 20)
	send(12)
	expect("beside 20 requests", 10)
	confirmFirst(1)
	expect("beside 10 requests")
	confirmFirst(1)
	expect("when the owner has no more", 2)
}
