// Package storageapi is the contract between the storage worker and the databases that it writes.
//
// A [Target] is a database to which the worker applies committed changes, whole transactions at a time. Its [Position]
// records how much of the log it contains. Package pg implements it for PostgreSQL, and package storagetest has the
// tests that every implementation must pass.
//
// The package must not depend on Kafka or on a database driver.
package storageapi
