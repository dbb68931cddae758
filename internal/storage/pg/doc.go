// Package pg implements the storage target for PostgreSQL 15 or newer. Processors also use it
// to load instances on cache misses.
//
//	target, err := pg.Open(pg.Config{DSN: dsn, Mappings: mappings})
//	defer target.Close()
//	err = target.CheckSchema(ctx)   // verify the tables against the mappings
//	w, err := writer.New(writer.Config{Target: target, …})
//
// Each Concern has a table with the columns of its mapping and two more: the instance's version and
// the time of its last change. Schema returns the statements that create a mapping's tables, as a starting
// point for a migration, which package pgmigrate runs. InstallGuards then protects them against writes
// by other programs.
//
// This package owns the connections, the position and the platform's own tables. Package pgtable describes the tables of
// the Concerns, pgwrite writes their rows, and pglist lists them. Package pgclient makes the connections, and package
// pgdump the dumps.
//
// A small update takes two round trips. The first is a pipeline that begins the transaction, advances
// the position by compare-and-set, and upserts and deletes each table's rows, in the order of the
// foreign keys. The second is the commit. The position comes first, so that if two writers compete, the
// later one blocks there before locking any row, and is then rejected. A large update also queries
// which rows exist, inserts the new rows with COPY, and is sent in chunks. If the database rejects a
// row, the update is repeated with savepoints to find that row and set it aside.
//
// Every read checks the position in the same round trip, so it never returns rows of another log, or
// of a database that has gone back in time.
//
// Loads go through a circuit breaker. While the database is unresponsive, one load every half
// second probes it and all others fail immediately.
//
// A connection may lead to a pooler that runs each transaction in another server session. Code in
// this package must therefore keep no state in a session: settings, advisory locks, cursors and
// temporary tables end with their transaction. Statements that need the same server share a
// transaction or a batch.
//
// This package must not depend on Kafka, processors or handlers.
package pg
