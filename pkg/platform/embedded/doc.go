// Package embedded enables "run --embedded", which starts a Kafka-compatible broker and PostgreSQL
// for development. These servers are linked only into programs that import this package.
//
//	platform.Application{Name: "shop", Embedded: embedded.Servers{}}
//
// See package platform for the rest of the Application. Tests use package platformtest instead.
package embedded
