// Package admission decides whether an edge takes on work for a caller.
//
// An edge has a fixed capacity of each Resource. Whoever needs some of it for a caller makes one Reservation, and
// releases it once:
//
//	reservation, refusal := table.Reserve(caller, admission.Cost{admission.Requests: 1, admission.Bytes: size})
//	if refusal != nil {
//		return refusal.Err()
//	}
//	defer reservation.Release()
//
// One Table knows what each caller has reserved, its rate and its budget. One rule divides every resource: a caller
// may have its share, a percentage, of what all other callers leave free. Accounts are cheap, so fixed amounts per
// caller would not add up to a bound. Shares of what is free shrink as callers are added, and leave some for the next.
//
// Nobody waits for admission, because a waiter would keep its request in memory. docs/reference/edge.md#refusals
// lists every refusal.
//
// The package must not depend on the gateway, or on the protocol in which a request arrives.
package admission
