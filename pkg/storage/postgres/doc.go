// Package postgres gives an application read access to its PostgreSQL database. Only the platform
// writes the tables of Concerns.
//
// A service runs its own SQL through the [Reader] of its runner:
//
//	err := postgres.ReaderOf(runner).Read(ctx, storage.Snapshot, func(tx postgres.Tx) error {
//		return tx.QueryRow(ctx, "SELECT sum(balance)::bigint FROM account").Scan(&total)
//	})
//
// A [Sequence] allocates keys from a database sequence. A program that runs outside the platform, such as a checker,
// reads instances through a [Database].
//
// Package storage defines the levels of consistency. To test queries, use package platformtest with a database.
package postgres
