// Package txn defines transactions and sagas as ordinary Go functions.
//
// A transaction function calls the commands of Concerns through a [Tx]. Either all of its calls take
// effect or none does, and transactions are strictly serializable:
//
//	func (Bank) Pay(tx txn.Tx, in *bankv1.PayRequest) (*bankv1.Account, error) {
//		customer, err := bankv1.Customers(tx).Read(in.CustomerId).Get()
//		if err != nil {
//			return nil, err
//		}
//		accounts := bankv1.Accounts(tx)
//		accounts.Withdraw(customer.AccountId, in.Amount)
//		return accounts.Deposit(in.MerchantId, in.Amount).Get()
//	}
//
// A saga function has the same form, but takes a [Saga]. Each of its calls commits on its own, so it can
// call external services and wait for days.
//
// Functions run in the processors, next to the instances. A function that needs another processor is
// suspended, and later replayed from its start against the results that it already has. It must therefore
// be deterministic; see [Tx].
//
// Outside a function, [Do] and [Submit] run a function or a single command through a [Runner].
//
// Every error is an [Error], with a code from package errcode and details whose keys are in package
// errdetail.
//
// Package concern explains how to write the commands that functions call, and package concerntest runs functions in
// tests.
package txn
