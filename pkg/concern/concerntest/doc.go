// Package concerntest tests handlers and transactions without a server. It runs the real processor
// code in memory, so a transaction takes microseconds.
//
// Use Run to test one command on one instance:
//
//	accounts := concerntest.Of(accountv1.NewAccount(logic.Account{}))
//
//	func TestDebit(t *testing.T) {
//		alice := accounts.Given(&accountv1.Account{Id: "alice", Balance: 10})
//		concerntest.Run(t, alice, accountv1.AccountDebit("alice", &accountv1.Amount{Value: 3})).
//			Becomes(&accountv1.Account{Id: "alice", Balance: 7})
//		concerntest.Run(t, alice, accountv1.AccountDebit("alice", &accountv1.Amount{Value: 11})).
//			Rejected(errcode.FailedPrecondition, "alice has 10, not 11")
//	}
//
// Use a Runner to test functions, and the edge services that submit them:
//
//	r := concerntest.NewRunner(t, concerntest.Config{Concerns: concerns, Functions: functions})
//	r.Put(&accountv1.Account{Id: "alice", Balance: 10}, &accountv1.Account{Id: "bob"})
//	concerntest.Start(t, r, bankv1.BankTransfer(&bankv1.TransferRequest{From: "alice", To: "bob", Amount: 3})).
//		Ok().Calls(`account "alice" Debit`, `account "bob" Credit`)
//
// The clock is simulated, so tests never sleep. Scheduled calls, and sagas that [Start] has left
// sleeping or waiting, continue when Runner.Advance reaches their time. The clock moves by itself only to a retry, and
// while Runner.Run waits for its own transaction.
//
// Every handler runs twice, on separate copies of its input, and a function is replayed whenever it needs a result.
// The test fails if the outcomes of a handler differ, or if a replay makes different calls.
//
// To test with brokers, partitions, databases and their failures, use package platformtest.
package concerntest
