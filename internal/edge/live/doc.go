// Package live serves live lists: the instances of a Concern that match a filter, followed by each change to that
// set. See docs/design/live-lists.md.
//
//	change feed ─► tracker ─► tail ──┐
//	                  │              ├─► list ─► view ─► client
//	                  │    database ─┘    ▲
//	                  └─────► index ──────┘
//
// The package must access the log only through package changefeed, and the database only through its interface.
package live
