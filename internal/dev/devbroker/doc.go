// Package devbroker starts brokers for development and tests: an embedded broker (franz-go's kfake
// with a data directory), or Apache Kafka from its jars. By default, both listen only on the
// loopback interface.
package devbroker
