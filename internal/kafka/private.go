package kafka

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"reflect"
	"strings"
	"unsafe"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
)

// This file has all that reads private fields of confluent-kafka-go. An application's go.mod can select a later
// version than ours, in which they may differ.

// CheckClient returns an error if the linked version of confluent-kafka-go has other private fields than this package
// expects. It needs no broker. Without this check, a member would never recognize its own membership, and a pointer of
// another type would be passed to C.
func CheckClient() error {
	metadata, err := kafka.NewTestConsumerGroupMetadata(sampleGroup)
	if err != nil {
		return fmt.Errorf("kafka: %w", err)
	}
	return checkFields(&kafka.Consumer{}, metadata)
}

const sampleGroup = "sample"

// checkFields checks pointers to a consumer, and to the metadata of a consumer that has not joined sampleGroup.
func checkFields(consumer, metadata any) error {
	if !queueField(consumer).IsValid() {
		return unsupportedClient("Consumer.handle.rkq is not a pointer to an rd_kafka_queue_t")
	}
	generation, ids, ok := parseMetadata(metadata)
	if !ok || generation != -1 || !strings.HasPrefix(ids, sampleGroup+"\x00\x00") {
		return unsupportedClient("ConsumerGroupMetadata.serialized is missing, or has another format")
	}
	return nil
}

func unsupportedClient(reason string) error {
	_, version := kafka.LibraryVersion()
	return fmt.Errorf("this version of confluent-kafka-go (librdkafka %s) is not supported, because %s; "+
		"select the version in Rocketcycle's go.mod with \"go get\", or upgrade Rocketcycle", version, reason)
}

// queueField returns the field of a consumer that points to the queue that Poll serves, or the zero value.
func queueField(consumer any) reflect.Value {
	handle := reflect.ValueOf(consumer).Elem().FieldByName("handle")
	if handle.Kind() != reflect.Struct {
		return reflect.Value{}
	}
	queue := handle.FieldByName("rkq")
	if queue.Kind() != reflect.Pointer || queue.Type().Elem().Name() != "_Ctype_struct_rd_kafka_queue_s" {
		return reflect.Value{}
	}
	return queue
}

// eventQueue returns the rd_kafka_queue_t of a consumer, or nil. CheckClient must have succeeded.
func eventQueue(c *kafka.Consumer) unsafe.Pointer { return queueField(c).UnsafePointer() }

// parseMetadata parses the library's serialized form of a *kafka.ConsumerGroupMetadata
// (rd_kafka_consumer_group_metadata_write): a magic string, a four-byte generation that is -1 for a non-member, and
// the ids of the group and the member, each ending with NUL.
func parseMetadata(metadata any) (generation int32, ids string, ok bool) {
	field := reflect.ValueOf(metadata).Elem().FieldByName("serialized")
	if !field.IsValid() || field.Type() != reflect.TypeFor[[]byte]() {
		return 0, "", false
	}
	raw, ok := bytes.CutPrefix(field.Bytes(), []byte("CGMDv2:"))
	if !ok || len(raw) < 4 {
		return 0, "", false
	}
	return int32(binary.NativeEndian.Uint32(raw)), string(raw[4:]), true // the generation is signed
}
