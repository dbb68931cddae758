// Package concerntest tests handlers and transactions without any server: what
// runs is the code of a processor, in memory, in microseconds.
//
// One command on one instance:
//
//	accounts := concerntest.Of(accountv1.NewAccount(logic.Account{}))
//
//	func TestDebit(t *testing.T) {
//		alice := accounts.Given(&accountv1.Account{Id: "alice", Balance: 10})
//		concerntest.Run(t, alice, accountv1.AccountDebit("alice", &accountv1.Amount{Value: 3})).
//			Becomes(&accountv1.Account{Id: "alice", Balance: 7})
//		concerntest.Run(t, alice, accountv1.AccountDebit("alice", &accountv1.Amount{Value: 11})).
//			Refused(errcode.FailedPrecondition, "alice has 10, not 11")
//	}
//
// Transactions over several instances and Concerns, and the services of an edge
// that submit them, by a Runner:
//
//	r := concerntest.NewRunner(t, concerntest.Config{Concerns: []concern.Definition{…}})
//	r.Put(&accountv1.Account{Id: "alice", Balance: 10}, &accountv1.Account{Id: "bob"})
//	_, err := edge.New(r).Transfer(ctx, &shopv1.TransferRequest{From: "alice", To: "bob", Amount: 3})
//
// The clock stands still, but for what waits for a time: it goes on to that time
// when there is nothing else to do, so nothing is slow and nothing hangs.
//
// Every handler is run twice, on copies. One that does not do the same both times
// is not a pure function, and fails the test.
//
// Brokers, partitions, databases and what goes wrong with them are not here: see
// package platformtest.
package concerntest
