// Package txnlimit defines the limits on transactions, keys and payloads. Package txn uses it, so it must not
// import package txn.
package txnlimit

import (
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
)

// Limits of a transaction. They bound the size of the record that is forwarded from visit to visit.
const (
	// MaxSteps is the largest number of calls in a transaction. Only MaxRecordBytes limits the steps that are added
	// for constraints and indexes.
	MaxSteps = 16_384
	// MaxSagaSteps is the largest number of steps in a saga. It is lower than MaxSteps because a saga may be
	// replayed after every step.
	MaxSagaSteps = 2048
	// MaxKeyBytes is the maximum length of an instance key.
	MaxKeyBytes = 512
	// MaxRecordBytes is the maximum size of a transaction together with its calls and their results. It
	// equals the result of RecordBytes for the default Kafka message size limit. That limit can only be lowered,
	// so no configuration allows a larger transaction.
	MaxRecordBytes = 4 << 20
)

// RecordBytes returns the maximum size of a transaction together with its results, on brokers that
// accept messages of up to messageBytes. The engine derives its other limits from the result.
func RecordBytes(messageBytes int) int { return messageBytes * 2 / 5 }

// InstanceBytes returns the maximum size of an instance, given the result of RecordBytes.
func InstanceBytes(recordBytes int) int { return recordBytes / 4 }

// InputBytes returns the maximum size of a record that a processor accepts, on brokers that accept
// messages of up to messageBytes. Such a record still fits in a message as part of a dead letter.
func InputBytes(messageBytes int) int { return 2 * RecordBytes(messageBytes) }

// CheckKey returns an error unless key can be the key of an instance: valid
// UTF-8 without NUL, 1 to MaxKeyBytes bytes.
func CheckKey(key string) error {
	switch {
	case key == "":
		return errors.New("the key is empty")
	case len(key) > MaxKeyBytes:
		return fmt.Errorf("the key has %d bytes; at most %d are allowed", len(key), MaxKeyBytes)
	case codec.IsPlainText(key): // it passes both of the slower checks
	case !utf8.ValidString(key):
		return errors.New("the key is not valid UTF-8")
	case strings.IndexByte(key, 0) >= 0:
		return errors.New("the key contains a NUL character")
	}
	return nil
}

// MaxIdempotencyKeyBytes is the maximum length of an idempotency key.
const MaxIdempotencyKeyBytes = 256

// MaxPreconditionVersions is the maximum number of versions in a Precondition.
const MaxPreconditionVersions = 64
