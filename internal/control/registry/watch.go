package registry

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Current returns the published version. The error has code NotFound if nothing is published, and
// Unavailable if the brokers do not respond before ctx is done.
func Current(ctx context.Context, log kafka.Config, names topology.Names) (*rkcyv1.PlatformVersion, error) {
	s, err := Published(ctx, log, names)
	if err != nil {
		return nil, err
	}
	return s.Current, nil
}

// Published is like Current, but returns the whole state.
func Published(ctx context.Context, log kafka.Config, names topology.Names) (*State, error) {
	s, err := Read(ctx, log, names)
	if err != nil {
		return nil, err
	}
	if s.Current == nil {
		hint := ""
		if log.Security.Enabled() { // brokers hide topics that the client may not describe
			hint = ", or check with \"platform acls\" that this process may read it"
		}
		return nil, txn.Errorf(errcode.NotFound,
			"platform %s has no configuration in environment %s; publish one with the command \"platform update\"%s",
			names.Platform, names.Environment, hint)
	}
	return s, nil
}

// Read returns the current state of the platform topic, or an empty state if the topic does not
// exist. If the brokers are unreachable, the error has code Unavailable.
func Read(ctx context.Context, log kafka.Config, names topology.Names) (*State, error) {
	return ReadPast(ctx, log, names, 0)
}

// ReadPast is like Read, but reads at least up to the given offset. Use it after a write, because a
// stale broker can report an end offset that precedes the written record.
func ReadPast(ctx context.Context, log kafka.Config, names topology.Names, least int64) (*State, error) {
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	topics, err := admin.Topics(ctx)
	if err != nil {
		return nil, kafka.Unavailable(err)
	}
	if _, exists := topics[names.PlatformTopic()]; !exists {
		return newStateBuilder(log.WithDefaults().Logger).state, nil
	}
	return readState(ctx, log, names, least)
}

// readState returns the state of the platform topic, which must exist. It reads to the end of the topic, and
// at least up to the given offset.
func readState(ctx context.Context, log kafka.Config, names topology.Names, least int64) (*State, error) {
	log = log.WithDefaults()
	reader, err := kafka.NewReader(log)
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	b := newStateBuilder(log.Logger)
	if err := b.read(ctx, reader, names, least); err != nil {
		return nil, err
	}
	return b.state, nil
}

// read applies all records up to the end of the topic. Any deleted records are covered by a
// snapshot.
func (b *stateBuilder) read(ctx context.Context, reader *kafka.Reader, names topology.Names, least int64) error {
	next, err := reader.ReadPast(ctx, logrecord.TopicPartition{Topic: names.PlatformTopic()}, kafka.OffsetBeginning, least,
		func(r logrecord.Record) error { b.add(r); return nil })
	if err != nil {
		return kafka.Unavailable(err)
	}
	b.state.Next = max(b.state.Next, next) // the last offsets may have no record
	return nil
}

// Follow calls fn with the current state, and again after every record. It returns nil when ctx is
// done. fn runs on the caller's goroutine.
func Follow(ctx context.Context, log kafka.Config, names topology.Names, fn func(*State)) error {
	log = log.WithDefaults()
	reader, err := kafka.NewReader(log)
	if err != nil {
		return err
	}
	defer reader.Close()
	b := newStateBuilder(log.Logger)
	if err := b.read(ctx, reader, names, 0); err != nil {
		if ctx.Err() != nil {
			return nil // cancellation is not an error
		}
		return err
	}
	fn(b.state.clone())
	return reader.Follow(ctx, logrecord.TopicPartition{Topic: names.PlatformTopic()}, b.state.Next, nil, func(r logrecord.Record) {
		b.add(r)
		fn(b.state.clone()) // even an ignored record advances State.Next
	})
}

// Watch calls fn with the published version, if there is one, and with every later version. It
// returns nil when ctx is done. fn runs on the caller's goroutine.
func Watch(ctx context.Context, log kafka.Config, names topology.Names, fn func(*rkcyv1.PlatformVersion)) error {
	var seen uint64
	return Follow(ctx, log, names, func(s *State) {
		for _, v := range s.Versions {
			// The first call skips the history. Later ones skip nothing, even if a snapshot brings several versions at once.
			if v.GetVersion() > seen && (seen > 0 || v == s.Current) {
				seen = v.GetVersion()
				fn(v)
			}
		}
	})
}

// platformKey is the key of version records.
const platformKey = "config"

// Publish appends a platform version to the platform topic. Its version number must be the next one
// after the latest published version. If several callers publish the same number, the first record
// in the log wins, and the other calls fail with code Aborted. Publish sets version.TopicIds, so the
// topics must already exist.
func Publish(ctx context.Context, log kafka.Config, version *rkcyv1.PlatformVersion) (err error) {
	version.TopicIds, err = topicIDs(ctx, log, version.GetConfig())
	if err != nil {
		return err
	}
	value, err := proto.Marshal(version)
	if err != nil {
		return fmt.Errorf("platform version: %w", err)
	}
	names := topology.NewNames(version.GetConfig())
	next, sendErr := appendValue(ctx, log, names, platformKey, value)
	// Read the topic to see which version won. The caller needs the result even if ctx has been
	// cancelled since the write.
	ctx, cancel := kafka.Detach(ctx)
	defer cancel()
	s, err := readState(ctx, log, names, next)
	if err != nil {
		return err
	}
	won := s.Version(version.GetVersion())
	// A failed write may have arrived anyway, so its error counts only if no version has that number.
	if sendErr != nil && won.GetVersion() != version.GetVersion() {
		return fmt.Errorf("publish version %d: %w", version.GetVersion(), sendErr)
	}
	if won == nil && version.GetAnnouncement() != 0 { // an abort of the repartitioning precedes the record, and voids it
		return txn.Errorf(errcode.Aborted, "processors resumed before version %d was published", version.GetVersion())
	}
	if !proto.Equal(won, version) {
		return txn.Errorf(errcode.Aborted, "%s published version %d at the same time; review the changes and try again",
			won.GetAuthor(), version.GetVersion())
	}
	return nil
}

// appendValue appends a record to the platform topic and returns the offset after it. After an error
// the record may still arrive.
func appendValue(ctx context.Context, log kafka.Config, names topology.Names, key string, value []byte) (int64, error) {
	producer, err := kafka.NewProducer(log)
	if err != nil {
		return 0, err
	}
	defer producer.Close()
	tp := logrecord.TopicPartition{Topic: names.PlatformTopic()}
	last, err := producer.Deliver(ctx, []logrecord.Record{{Topic: tp.Topic, Key: []byte(key), Value: value}}).Wait(ctx)
	if err != nil {
		return 0, kafka.Unavailable(err)
	}
	return last[tp] + 1, nil
}

// Append appends a record other than a version to the platform topic.
func Append(ctx context.Context, log kafka.Config, names topology.Names, key string, record *rkcyv1.PlatformRecord) error {
	value, err := proto.Marshal(record)
	if err != nil {
		return fmt.Errorf("platform record: %w", err)
	}
	producer, err := kafka.NewProducer(log)
	if err != nil {
		return err
	}
	defer producer.Close()
	return producer.Send(ctx, names.PlatformTopic(), 0, []byte(key), value)
}
