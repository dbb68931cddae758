// Package catalog decides whether the platform can safely use a PostgreSQL table.
//
// Rows are written after their transactions have been acknowledged, so anything that makes
// PostgreSQL reject, change, hide or lose a row must be known in advance. Read describes tables, and
// Rules derives one Rule from each feature that matters. A feature is harmless only if this package
// says so: an unknown kind of constraint, column or dependent object yields a Rule too.
//
// The importer turns the rules into options of a Concern. The schema check later derives the rules
// again, and passes each of them to Rule.Check. docs/design/storage.md#existing-tables lists the features.
//
// This package must not depend on Kafka, and never modifies the database.
package catalog
