// Package pgclient connects to PostgreSQL, directly or through a connection pooler, and explains its errors. It parses
// DSNs, keeps their passwords out of messages, and passes them on to PostgreSQL's own programs, which it also finds.
//
// The package knows no table. It must not depend on the packages that do.
package pgclient
