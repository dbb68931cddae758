// Package kafka is the only place that knows librdkafka. It offers what the
// platform needs of Kafka: an idempotent Producer, a consumer Group whose partitions start
// paused, a Reader that reads a partition to its true end, and an Admin. Workers commit with
// package journal, not with Kafka transactions.
//
//	records, err := group.Poll(ctx, 1000, 50*time.Millisecond)
//	...
//	if _, err := journal.Append(ctx, batch); err != nil {
//		// ErrLost: drop what the batch did in memory, and restore from the log.
//	}
//	// Committed. What follows from it is sent, and sent again after a crash.
//	delivery := producer.Deliver(ctx, output)
//
// What may be sent again has numbers, and a record.Sequence tells a reader which records
// count.
//
// The package imports pkg/txn for its error type only. It must not know what
// is in the records.
package kafka
