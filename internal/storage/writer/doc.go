// Package writer applies committed changes from a storage topic to a storage.Target.
//
//	[storage topic] ► poll, batch ► flush: one database transaction {rows, applied offsets} ► offset commit
//
// A flush advances each partition's applied offset by compare-and-set, in the transaction that
// writes the rows. A batch therefore takes effect once, and a stale writer is rejected. The consumer
// group's offset is committed afterwards. Processors use it as a lower bound of the target's
// progress.
//
// A partition goes through these states:
//
//	assigned ─► applied offset loaded ─► running ─► revoked
//	                      ▲                 │ storage.ErrStale: another writer has written
//	                      └─────────────────┘
//
// If the target rejects a row (storage.ErrRejected), the instance's latest change is set aside in
// the target and retried periodically, while all other instances continue. Any other permanent
// error, or a record that cannot be decoded, blocks its own partition and is reported in Status. No
// change is ever skipped.
//
// The package must not depend on a particular database, or on the processors.
package writer
