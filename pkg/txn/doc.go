// Package txn builds and runs transactions.
//
// A transaction is an ordered list of steps. Each step is one command on one instance of a Concern.
// The builder groups the steps into visits, which run together on one instance:
//
//	b := txn.New()
//	debit := txn.Add(b, rpgv1.CharacterDebitFunds("c1", funds))
//	credit := txn.Add(b, rpgv1.CharacterCreditFunds("c2", funds))
//	result, err := runner.Run(ctx, b)
//	if err == nil {
//		after, err := credit.Result(result)
//	}
//
// Every error is an [Error], with a code from package errcode and details whose keys are in package
// errdetail.
package txn
