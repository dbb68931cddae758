// Package changefeed reads the storage topics for an edge: one reader per Concern, shared by all its live queries and
// live lists, and ending soon after the last. See docs/design/reads.md#feeds.
//
//	storage topic ─► Feed ─┬─► live queries (package livequery)
//	                       └─► follower ─► live lists (package livelist)
//
// A feed starts at the end of its topic, and only moves forward. It must not depend on the database, so that
// live queries can start while that is down. It passes on duplicates and internal records, because each consumer has
// its own way to check sequence numbers.
package changefeed
