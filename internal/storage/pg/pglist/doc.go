// Package pglist runs the queries that clients ask of the PostgreSQL target: lists, the scans of live lists, and the
// keys that a job visits.
//
// It compiles a Request to SQL, adds the visibility rules of an end user, and refuses a query that would scan a large
// table. Clients choose the filter and the order, so both are hostile: the size and the duration of every statement are
// limited.
//
// This package must not write to the database.
package pglist
