// Package errdetail defines the keys and values that the platform uses in the details of a
// txn.Error.
//
//	unsure := txn.AsError(err).Details[errdetail.Outcome] == errdetail.OutcomeUnknown
package errdetail
