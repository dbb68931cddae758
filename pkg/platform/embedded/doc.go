// Package embedded gives a program "run --embedded": it starts a Kafka-compatible broker and PostgreSQL
// by itself, for development. A program that does not import this package does not contain them.
//
//	platform.Application{Name: "shop", Embedded: embedded.Servers{}}
package embedded
