// Package pgwrite turns committed changes into rows, within a transaction that package pg begins and commits.
//
// LastChanges combines the changes of each instance, and sorts them in the order of the foreign keys. A BulkWriter sends
// them in chunks, inserts new rows with COPY, and leaves out the large columns that have not changed. If the database
// rejects a row, the caller starts again with Bisect, which uses savepoints to find that row and sets it aside.
//
// This package must not read or advance the database's position.
package pgwrite
