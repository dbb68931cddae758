// Package edge tests what clients get from running edges: reads, lists, subscriptions, live lists, preconditions,
// budgets and flow control.
package edge
