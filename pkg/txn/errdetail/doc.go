// Package errdetail defines the keys and values that the platform uses in the details of a
// txn.Error.
//
//	unsure := txn.AsError(err).Details[errdetail.Outcome] == errdetail.OutcomeUnknown
//
// A client of an edge finds the same details in the metadata of the error's google.rpc.ErrorInfo; see package
// errreason.
package errdetail
