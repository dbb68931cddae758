// Package push implements rkcy.edge.v1.PushService. It checks the requests, and shows each
// subscriber what it may see of the two kinds of live data:
//
//	change feeds ─┬─► live queries (package livequery) ─► subscriber ─► SubscribeQuery, Subscribe
//	              └─► live lists (package livelist) ──────────────────► SubscribeList
//
// It must access the log only through the Log interface.
package push
