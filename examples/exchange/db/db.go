// Package db contains the migrations of the exchange's database.
package db

import "embed"

// Migrations holds the goose migration files, named NNNNN_name.sql.
//
//go:embed [0-9]*.sql
var Migrations embed.FS
