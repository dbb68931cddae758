package txnfunc

import "github.com/rocketcycle/rocketcycle/pkg/txn"

// failure is the future of an operation that has failed within the function, such as an Edit whose callback has refused.
// It is not recorded, because a replay arrives at it again.
type failure struct {
	err error
	// seen is set once the function has been given the error.
	seen bool
	// previous is the failure before this one in the same run, or nil.
	previous *failure
}

func (t *tx) Failed(err error) txn.RawFuture {
	f := &failure{err: err}
	if t.owner.admits() && t.count() {
		f.previous, t.lastFailure = t.lastFailure, f
	}
	return f
}

// Get implements txn.RawFuture.
func (f *failure) Get() ([]byte, error) {
	f.seen = true
	return nil, f.err
}

// ignoredFailure returns the error of the first failure that the function has not seen, or nil.
func (t *tx) ignoredFailure() (first error) {
	for f := t.lastFailure; f != nil; f = f.previous {
		if !f.seen {
			first = f.err
		}
	}
	return first
}
