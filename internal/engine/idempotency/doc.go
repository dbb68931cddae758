// Package idempotency stores the idempotency records of a partition.
//
// While a transaction runs, its record is in [Running] and in the state log.
// When it ends, the record moves to a [Store], which encodes records in blocks.
// A block goes through the journal and the storage topic to the database like any other
// change, and stays in memory until the database has it. [Store.NeedsLookup]
// proves for most new keys that the database does not have them either.
//
// The package does no I/O and reads no clock. Times affect which keys need a
// lookup, but never whether a record is found.
package idempotency
