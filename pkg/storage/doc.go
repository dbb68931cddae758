// Package storage describes how instances are stored in a database, and how fresh a query's data must be.
//
// The platform writes committed changes to the database after the commit, whole transactions at a time, so the
// database lags behind the log. A query states how much lag it accepts with a [Consistency]:
//
//	err := postgres.ReaderOf(runner).Read(ctx, storage.Acknowledged, func(tx postgres.Tx) error {
//		return tx.QueryRow(ctx, "SELECT count(*) FROM account").Scan(&n)
//	})
//
// A [Mapping] converts the instances of a Concern to and from the rows of a table. The generator writes one for each
// Concern, and most applications use it unchanged. To store a repeated field in a [ChildTable], adapt the mapping and
// pass it to concern.Definition.WithMapping.
//
// Package postgres runs queries. Package column lists the column type of each field type.
package storage
