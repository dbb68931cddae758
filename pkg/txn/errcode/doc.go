// Package errcode has the codes of a txn.Error. They mean what the gRPC codes of the same names mean.
//
//	return txn.Errorf(errcode.FailedPrecondition, "account %s is closed", id)
package errcode
