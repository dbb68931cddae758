// Package livequery keeps the results of read-only transactions up to date. See docs/design/live-queries.md.
//
//	change feeds ─► watches ─► query: runs again ─► Result ─► Watcher, one for each subscriber
//
// A Result is what the transaction has returned, before any interceptor or visibility rule. The package decides who may
// share it, and must know nothing else about methods or clients.
package livequery
