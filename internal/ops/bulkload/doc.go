// Package bulkload creates the instances in a file of CSV or JSON, several hundred in each transaction.
//
// A load has three stages, and only the last one changes anything:
//
//  1. Read decodes and checks every row. The names and types of the Concern's fields say where the header is and what
//     a cell means. What could mean two things is refused.
//  2. Load.Prepare sets aside the rows that exist, and those that have been deleted since an earlier load.
//  3. Load.Run creates the others. The built-in create refuses a key that exists, so no row can be stored twice.
//
// Assignments reads the arguments of a single edit like cells, so that a value means the same in both places.
//
// The package must not depend on Kafka or PostgreSQL.
package bulkload
