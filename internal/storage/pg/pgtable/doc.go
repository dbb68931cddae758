// Package pgtable describes the tables of the Concerns, for the other parts of the PostgreSQL target.
//
// A Table has the statements that read and write one Concern's rows, and decodes them. A Set has the tables of all
// Concerns. Where another release has recorded a Model with more fields, an Extension adds them to the table, so that this
// program preserves their values. A Binding decides whether the database's present state may be read at all.
//
// This package opens no connections, and must not depend on the rest of package pg.
package pgtable
