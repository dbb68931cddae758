// Package idempotency stores the idempotency records and the outcome records of a partition.
//
// While a transaction with a key runs, its record is in [Running] and in the state log. When any
// transaction ends, its outcome goes to a [Store], together with its key if it has one. The store encodes records in blocks.
// A block goes through the journal and the storage topic to the database like any other
// change, and stays in memory until the database has it. [Store.NeedsLookup]
// proves for most new keys that the database does not have them either.
//
// The package does no I/O and reads no clock. Times affect which keys need a
// lookup, but never whether a record is found.
package idempotency
