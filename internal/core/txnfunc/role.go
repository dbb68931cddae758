package txnfunc

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// readRole makes a call of txnctx.CommandRole. It adds the caller's name to the key here, so that the function learns the role
// but not the name, and callers with the same role can share its run.
func (t *tx) readRole(s *txn.Step) txn.RawFuture {
	if !txnstate.HasUserRights(t.txn) {
		return fixedResult(txnctx.Unrestricted)
	}
	parts, _ := txn.SplitKey(s.Key, 2)
	user := slices.Index(parts, "")
	if user < 0 || slices.Max(parts) == "" { // the tenant is empty, and so has no members
		return fixedResult("")
	}
	parts[user] = t.txn.GetCallerName()
	s.Key = txn.JoinKey(parts...)
	if txnlimit.CheckKey(s.Key) != nil {
		t.tracker.UsedCaller() // a shorter name might fit
		return fixedResult("")
	}
	return t.begin(s, nil)
}

// fixedResult is the future of a call that need not be made.
type fixedResult string

// Get implements txn.RawFuture.
func (r fixedResult) Get() ([]byte, error) { return []byte(r), nil }
