// Package storage describes how instances are stored in a database.
//
// A [Mapping] converts the instances of a Concern to and from the rows of a table. The generator
// writes one for each Concern, and an application can adapt it, for example to store a repeated
// field in a [ChildTable]. Package column converts single fields.
//
// A [Target] is a database to which the platform applies committed changes, whole transactions at a
// time. Because it does so after the commit, a target lags behind the log. A query states how much
// lag it accepts with a [Consistency]; package postgres runs such queries.
package storage
