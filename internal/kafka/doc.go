// Package kafka is the only package that imports librdkafka. It provides an idempotent Producer, a
// consumer Group whose partitions start paused, a Reader that reads a partition up to its end, and
// an Admin. A Pool lets the components of a process share clients. Workers commit with
// package journal, not with Kafka transactions.
//
//	records, err := group.Poll(ctx, 1000, 50*time.Millisecond)
//	...
//	if _, err := journal.Append(ctx, batch); err != nil {
//		// ErrLost: discard the in-memory state and restore from the log.
//	}
//	// The batch is committed. Send its effects; a crash causes a resend.
//	delivery := producer.Deliver(ctx, output)
//
// Records that may be sent more than once carry sequence numbers, by which a logrecord.Sequence drops
// the duplicates.
//
// The package imports pkg/txn only for its error type. It must not depend on the contents of
// records.
package kafka
