// Package errcode defines the codes of a txn.Error. Each has the same meaning as the gRPC code of
// the same name.
//
//	return txn.Errorf(errcode.FailedPrecondition, "account %s is closed", id)
//
// txn.CodeOf returns the code of an error. Package errdetail describes the details that come with it.
package errcode
