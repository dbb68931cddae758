// Package stream has what all kinds of subscriptions share: their heartbeats, when their data counts as stale, and the pace of
// their updates. See docs/design/live-queries.md#stale-data.
//
// It must know nothing about the data or the messages.
package stream
