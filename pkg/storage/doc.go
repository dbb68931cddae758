// Package storage describes how fresh the data of an SQL query must be.
//
// The platform writes committed changes to the database after the commit, whole transactions at a time, so the
// database lags behind the log. A query states how much lag it accepts with a [Consistency]:
//
//	err := postgres.ReaderOf(runner).Read(ctx, storage.Acknowledged, func(tx postgres.Tx) error {
//		return tx.QueryRow(ctx, "SELECT count(*) FROM account").Scan(&n)
//	})
//
// Package postgres runs queries.
package storage
