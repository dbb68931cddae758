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
// Use a Runner to test transactions that span instances and Concerns, and the edge services that
// submit them:
//
//	r := concerntest.NewRunner(t, concerntest.Config{Concerns: []concern.Definition{…}})
//	r.Put(&accountv1.Account{Id: "alice", Balance: 10}, &accountv1.Account{Id: "bob"})
//	_, err := edge.New(r).Transfer(ctx, &shopv1.TransferRequest{From: "alice", To: "bob", Amount: 3})
//
// The clock is simulated. When only timers remain, it jumps to the next one, so tests never sleep.
//
// Every handler runs twice, on separate copies of its input. If the outcomes differ, the handler is
// not a pure function and the test fails.
//
// To test with brokers, partitions, databases and their failures, use package platformtest.
package concerntest
