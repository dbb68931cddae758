package kafka

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// MinMessageBytes is the lowest message limit that a platform supports. It is also the producers' batch.size,
// so a batch of several records always fits, whatever the brokers' actual limit is.
const MinMessageBytes = 1_000_000

// SettingMessageBytes is the topic setting that limits the size of a message.
const SettingMessageBytes = "max.message.bytes"

// PayloadBytes returns the largest logrecord.Record.Size that fits in a message of the given size. The rest
// is for the framing of the record, its batch and its request.
func PayloadBytes(messageBytes int) int { return messageBytes - 1024 }

// isTooLarge reports whether a record was rejected because of its size.
func isTooLarge(err error) bool {
	if err == nil {
		return false
	}
	e, ok := errors.AsType[kafka.Error](err)
	return ok && (e.Code() == kafka.ErrMsgSizeTooLarge || e.Code() == kafka.ErrRecordListTooLarge)
}

// explainSize adds the name of the relevant setting to an error about the size of a record.
func explainSize(err error) error {
	if !isTooLarge(err) {
		return err
	}
	return fmt.Errorf("%w (the record exceeds kafka.max_message_bytes, or the brokers have a lower limit)", err)
}

// Rejection describes a record that the brokers have rejected because of its size.
type Rejection struct {
	Topic string
	Time  time.Time
}

// Rejections holds the latest Rejection of any number of producers. The zero value is empty. It is safe
// for concurrent use.
type Rejections struct{ latest atomic.Pointer[Rejection] }

func (r *Rejections) add(topic string) {
	if r != nil {
		r.latest.Store(&Rejection{Topic: topic, Time: time.Now()})
	}
}

// Latest returns the latest rejection, or nil if there was none. r may be nil.
func (r *Rejections) Latest() *Rejection {
	if r == nil {
		return nil
	}
	return r.latest.Load()
}

// ErrLowerLimit means that the brokers do not accept messages of the required size.
var ErrLowerLimit = errors.New("the brokers have a lower message limit")

// probeTimeout is the time limit for each of two steps in ProbeMessageLimit: writing the test message
// and deleting the temporary topic.
const probeTimeout = 10 * time.Second

// ProbeMessageLimit checks that the brokers accept messages of the given size. It creates a topic with
// that limit, writes one such message, and deletes the topic. The error wraps ErrLowerLimit if the brokers
// reject the setting, reduce it, or reject the message. After any other error the limit is unknown.
func (a *Admin) ProbeMessageLimit(ctx context.Context, topic string, replication, messageBytes int) error {
	create := func(limit int) error {
		_, err := a.EnsureTopics(ctx, []TopicSpec{{
			Name: topic, Partitions: 1, Replication: replication, Config: map[string]string{SettingMessageBytes: strconv.Itoa(limit)},
		}})
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), probeTimeout)
		defer cancel()
		if err := a.DeleteTopics(ctx, []string{topic}); err != nil {
			a.cfg.Logger.Warn("cannot delete a temporary topic; delete it manually if it exists", "topic", topic, "error", err)
		}
	}()
	if err := create(messageBytes); err != nil {
		// A policy may object to other properties of the topic, so check that the limit is the cause.
		e, ok := errors.AsType[kafka.Error](err)
		if ok && (e.Code() == kafka.ErrPolicyViolation || e.Code() == kafka.ErrInvalidConfig) && create(MinMessageBytes) == nil {
			return fmt.Errorf("%w: they reject a topic with %s=%d (%w)", ErrLowerLimit, SettingMessageBytes, messageBytes, e)
		}
		return err
	}
	// Check whether the brokers have silently reduced the limit. Ignore an error from TopicConfigs: some brokers
	// may not know the new topic yet, and the test write below detects a lower limit anyway.
	if configs, err := a.TopicConfigs(ctx, []string{topic}); err == nil {
		if have, err := strconv.Atoi(configs[topic][SettingMessageBytes]); err == nil && have < messageBytes {
			return fmt.Errorf("%w: they reduce %s to %d", ErrLowerLimit, SettingMessageBytes, have)
		}
	}
	return a.writeProbe(ctx, topic, messageBytes)
}

// writeProbe writes the largest record that fits in a message of the given size.
func (a *Admin) writeProbe(ctx context.Context, topic string, messageBytes int) error {
	cfg := a.cfg
	cfg.MaxMessageBytes, cfg.SendTimeout, cfg.Rejections = messageBytes, probeTimeout, nil
	p, err := newIdempotent(cfg, nil)
	if err != nil {
		return err
	}
	defer p.abandon()
	value := incompressible(PayloadBytes(messageBytes)) // the limit applies after compression
	d := newDelivery(1)
	if err := p.enqueue(message(&logrecord.Record{Topic: topic, Value: value}), d); err != nil {
		return err
	}
	d.finish(1, nil)
	if _, err = d.Wait(ctx); isTooLarge(err) {
		return fmt.Errorf("%w: they reject a record of %d bytes, although its topic allows %d", ErrLowerLimit, len(value), messageBytes)
	}
	return err
}

// incompressible returns n pseudorandom bytes. It is several times faster than crypto/rand.
func incompressible(n int) []byte {
	var source rand.PCG
	b := make([]byte, 0, n+8)
	for len(b) < n {
		b = binary.LittleEndian.AppendUint64(b, source.Uint64())
	}
	return b[:n]
}
