// Package txn builds transactions and runs them.
//
// A transaction is an ordered list of steps, each a command on one instance of
// one Concern. The builder groups the steps into visits, one trip to one
// instance each:
//
//	b := txn.New()
//	debit := txn.Add(b, rpgv1.CharacterDebitFunds("c1", funds))
//	credit := txn.Add(b, rpgv1.CharacterCreditFunds("c2", funds))
//	result, err := runner.Run(ctx, b)
//	if err == nil {
//		after, err := credit.Result(result)
//	}
//
// Errors have a code from package errcode, and details with keys from package errdetail.
package txn
