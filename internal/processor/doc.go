// Package processor owns partitions and runs the handlers of Concerns on their instances.
//
// A Processor runs workers. Each worker is a member of the consumer group, has
// one journal, and one engine, which holds all that is known of the partitions
// that the worker owns:
//
//	poll ► decode ► load misses ► engine (pure) ► ONE record in the journal ► effects are sent
//
// Package engine has the transaction logic. A partition passes through these states:
//
//	assigned (paused) ─► restoring ─► running ─► revoked
//	                        ▲            │
//	                        └────────────┘ a commit was lost
//
// It must not know the edge, the
// platform file, or which database is behind a Loader.
package processor
