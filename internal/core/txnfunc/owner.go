package txnfunc

import (
	"errors"
	"sync/atomic"

	"github.com/petermattis/goid"

	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

var (
	errEnded  = errors.New("a Tx or a Future was used after its function had returned; do not store them")
	errNested = errors.New("a Tx or a Future was used in a handler or in the condition of Await; use them only in the function")
)

// owner confines a Tx and its futures to the code of their function. A Tx leads into the engine, which belongs to one
// goroutine and is not reentrant.
//
// A mutex would protect the engine, but not the transaction: a function that does not wait for its goroutines would
// commit whichever of their calls happened to come first.
type owner struct {
	// goroutine identifies the goroutine that runs the function. Only that goroutine accesses state.
	goroutine int64
	// refused counts the uses of the Tx in the state inPlainCall. Any of them voids the run.
	refused int
	state   ownerState
	// shared is set once another goroutine has used the Tx.
	shared atomic.Bool
}

// ownerState says whose code runs.
type ownerState uint8

const (
	// inFunction means that the function's own code runs. In no other state may the Tx be used.
	inFunction ownerState = iota
	// nested means that Host.Call or a condition runs.
	nested
	// inPlainCall means that DirectHost.CallPlain runs, or that a panic or runtime.Goexit has ended it.
	inPlainCall
	ended
)

// admits reports whether the caller may use the Tx. If not, the caller must return without accessing its state.
//
// On the owner's goroutine, a misuse comes from some function or handler, so a panic fails the transaction that is to
// blame. On another goroutine nothing would recover a panic, so the run fails when it ends.
func (o *owner) admits() bool {
	if goid.Get() != o.goroutine {
		o.shared.Store(true)
		return false
	}
	switch o.state {
	case inFunction:
		return true
	case inPlainCall:
		// This may be a defer statement of the function, which is not to blame, and should get to its end. If it is a
		// handler, the general path finds that out.
		o.refused++
		if o.refused > txnlimit.MaxSteps { // ends a loop that ignores the errors
			panic(errNested)
		}
		return false
	case ended:
		panic(errEnded)
	default:
		panic(errNested)
	}
}

func errShared() *txn.Error {
	return txn.Errorf(errcode.Internal,
		"a Tx or a Future was used by another goroutine; to run calls concurrently, make them all before the first Get")
}
