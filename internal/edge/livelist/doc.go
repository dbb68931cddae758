// Package livelist serves live lists: the first instances of a Concern that match a filter, in order, followed by each
// change to them. See docs/design/reads.md#live-lists.
//
//	change feed ─┬─► tracker ─► tail ──┐
//	  cut topic ─┘      │              ├─► window ─► state ─► update ─► subscribers
//	                    │    database ─┘     ▲
//	                    └─────► index ───────┘
//
// The package must access the log only through package changefeed, and the database only through its interface.
package livelist
