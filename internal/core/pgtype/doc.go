// Package pgtype models PostgreSQL's types in Go. It converts protobuf fields to and from column
// values, normalizes values to the form that PostgreSQL would return, evaluates CHECK constraints,
// and builds the SQL expressions for field paths and sort orders.
//
// Generated code reaches it through package column, which documents the mapping of field types to
// column types.
//
// This package must not depend on Kafka or on a database driver.
package pgtype
