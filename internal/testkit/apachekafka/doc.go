// Package apachekafka starts clusters of Apache Kafka from its jars. By default, the brokers listen only on the
// loopback interface.
package apachekafka
