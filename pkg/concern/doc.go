// Package concern is the API for command handlers. A Concern is an entity type, such as an account. It is declared as
// a protobuf message, and its instances change only through commands.
//
// A handler is a pure function of its instance, payload and [Context]. It modifies a private copy of the instance and
// returns a result, or returns a *txn.Error, which discards its changes:
//
//	func (Account) Withdraw(ctx concern.Context, a *bankv1.Account, in *bankv1.Amount) (*bankv1.Account, error) {
//		if a.Balance < in.Value {
//			return nil, txn.Errorf(errcode.FailedPrecondition, "%s has only %d", ctx.Key(), a.Balance)
//		}
//		a.Balance -= in.Value
//		return a, nil
//	}
//
// The handler of a command that calls an external service receives a [Call] instead of a Context. A transaction
// function reads a secondary index through a [Range], which a generated method returns. A handler reads a config
// Concern, such as Fee, by passing its Context to the generated function FeeOf.
//
// The generated constructor, here bankv1.NewAccount(Account{}), returns the platform.Concern to list in a
// platform.Application.
//
// Package txn combines commands into transactions, and package concerntest runs handlers in tests.
package concern
