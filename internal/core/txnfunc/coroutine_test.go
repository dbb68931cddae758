package txnfunc

import (
	"errors"
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// reluctantHost refuses each call once, as an engine refuses a scan while a write is outstanding.
type reluctantHost struct {
	*world
	refused bool
}

func (h *reluctantHost) Call(s *rkcyv1.Step) error {
	h.refused = !h.refused
	if h.refused {
		return ErrSuspended
	}
	return h.world.Call(s)
}

func TestCoroutineContinuesItsFunction(t *testing.T) {
	runs, sums := 0, []uint32{}
	w := newWorld(t, body(func(tx txn.Tx) error {
		runs++
		for range 3 {
			sum, err := txn.Call(tx, add("a", 2)).Get()
			if err != nil {
				return err
			}
			sums = append(sums, sum.GetAttempt())
		}
		return nil
	}).function())
	var c Coroutine
	host := &reluctantHost{world: w}
	for i := range 3 {
		for range 3 { // the call is refused, is outstanding, and is still outstanding
			want(t, c.Run(w.set(), w.visit, host), Suspended)
		}
		w.visit.Steps[i].Result = w.execute(w.visit.GetSteps()[i])
	}
	want(t, c.Run(w.set(), w.visit, host), Returned)
	if runs != 1 || c.IsSuspended() || !slices.Equal(sums, []uint32{2, 4, 6}) {
		t.Errorf("%d runs have seen %v; suspended: %v", runs, sums, c.IsSuspended())
	}
}

func TestStoppedCoroutineMakesNoCalls(t *testing.T) {
	var first, second error
	w := newWorld(t, body(func(tx txn.Tx) error {
		_, first = txn.Call(tx, add("a", 1)).Get()
		_, second = txn.Call(tx, add("b", 1)).Get()
		panic("it has ignored the errors")
	}).function())
	var c Coroutine
	want(t, c.Run(w.set(), w.visit, w), Suspended)
	c.Stop()
	if !errors.Is(first, ErrSuspended) || !errors.Is(second, ErrSuspended) || len(w.visit.GetSteps()) != 1 {
		t.Errorf("the function has got %v and %v, and has made %d calls", first, second, len(w.visit.GetSteps()))
	}
}

// The function has made a call that its saga has dropped, so it would wait for that forever.
func TestCoroutineReplaysSagaAfterStepsWereDropped(t *testing.T) {
	w := newWorld(t, txn.NewSaga("test.F", func(s txn.Saga, in *number) (*number, error) {
		txn.Call(s, add("a", limit+1))
		_, err := txn.Call(s, add("b", 1)).Get()
		return in, err
	}))
	var c Coroutine
	out := c.RunSaga(w.set(), w.visit)
	want(t, out, Suspended)
	failed := out.Calls[0]
	failed.Result = w.execute(failed)
	w.visit.Saga.Steps = []*rkcyv1.Step{failed}
	want(t, c.RunSaga(w.set(), w.visit), Failed, "a is full")
}
