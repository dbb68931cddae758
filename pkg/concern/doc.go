// Package concern has what an application implements: the Definition of a Concern, its commands, and the
// Context of their handlers.
//
// A handler is a pure function of its instance, its payload and its Context.
// It changes the private copy of the instance that it is given and returns a
// result, or it refuses with a *txn.Error and nothing happens:
//
//	func (Characters) Fund(ctx concern.Context, c *rpgv1.Character, in *rpgv1.Funds) (*rpgv1.Character, error) {
//		c.Currency.Gold += in.GetCurrency().GetGold()
//		return c, nil
//	}
//
// Package concerntest runs handlers in tests.
package concern
