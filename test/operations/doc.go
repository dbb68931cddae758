// Package operations tests an operator's tools on running nodes: status, pauses, the audit log, the history, resolving
// lost transactions, telemetry and the portal.
//
// The tests named TestBrowser… need Chromium. With -screenshots DIR, they save pictures of every page, at desktop and
// phone widths.
package operations
