// Package concern defines the types that an application implements: the Definition of a Concern,
// its commands, and the Context passed to their handlers.
//
// A handler is a pure function of its instance, payload and Context. It modifies a private copy of
// the instance and returns a result, or returns a *txn.Error, which discards its changes:
//
//	func (Characters) Fund(ctx concern.Context, c *rpgv1.Character, in *rpgv1.Funds) (*rpgv1.Character, error) {
//		c.Currency.Gold += in.GetCurrency().GetGold()
//		return c, nil
//	}
//
// Package concerntest runs handlers in tests.
package concern
