// Package importer turns existing tables into Concerns. It reads the catalog of a PostgreSQL
// database, chooses a field for each column, and writes a .proto file whose options describe the
// tables. The code generator derives the storage mappings from that file.
//
//	tables, err := Read(ctx, dsn, "accounts", "shop.orders")
//	messages := Decide(tables, Choices{}) // with notes and errors for the user
//	text := Proto(messages, "shop.v1", "example.com/shop/proto/shop/v1;shopv1")
//
// Decide does not access the database. Importing never modifies a table.
package importer
