package txnfunc

import "github.com/rocketcycle/rocketcycle/pkg/txn"

// trustedTx marks every call as trusted. It consists of one pointer, so it fits into an interface without an allocation.
type trustedTx struct{ *tx }

// Trusted implements rkcyimpl.Trusted.
func (t *tx) Trusted() txn.Tx { return trustedTx{t} }

func (t trustedTx) Call(s txn.Step) txn.RawFuture {
	s.Trusted = true
	return t.tx.Call(s)
}
