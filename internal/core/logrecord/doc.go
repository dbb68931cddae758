// Package logrecord defines the records of the log, independently of any Kafka client: their fields,
// the sequence numbers by which receivers drop duplicates, and the aggregation of several records
// into one.
//
// The engine depends on it, so it must not use cgo or import package kafka.
package logrecord
