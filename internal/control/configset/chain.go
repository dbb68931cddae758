package configset

import (
	"context"
	"log/slog"
	"maps"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// chain selects the valid versions from the records of the config topic. A version is valid if its
// number is one more than the previous valid version's.
type chain struct {
	logger *slog.Logger
	latest uint64
}

// next returns the version in r, or nil if r is malformed or its version number does not follow the
// previous one.
func (c *chain) next(r logrecord.Record) *rkcyv1.ConfigVersion {
	v := &rkcyv1.ConfigVersion{}
	if err := proto.Unmarshal(r.Value, v); err != nil {
		c.logger.Warn("ignoring a malformed record on the config topic", "topic", r.Topic, "offset", r.Offset, "error", err)
		return nil
	}
	if v.GetVersion() != c.latest+1 {
		c.logger.Debug("ignoring a config version that lost a concurrent update", "topic", r.Topic, "offset", r.Offset,
			"version", v.GetVersion())
		return nil
	}
	c.latest = v.GetVersion()
	return v
}

// Read calls fn with every published version, in order. It fails with errcode.NotFound if the
// platform has not been set up, and with errcode.Unavailable if the brokers cannot be reached
// before ctx is done.
func Read(ctx context.Context, log kafka.Config, names topology.Names, fn func(*rkcyv1.ConfigVersion)) error {
	log = log.WithDefaults()
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return err
	}
	defer admin.Close()
	topics, err := admin.Topics(ctx)
	if err != nil {
		return kafka.Unavailable(err)
	}
	if _, exists := topics[names.ConfigTopic()]; !exists {
		return txn.Errorf(errcode.NotFound, "topic %s does not exist; create it with the command \"platform update\"", names.ConfigTopic())
	}
	reader, err := kafka.NewReader(log)
	if err != nil {
		return err
	}
	defer reader.Close()
	_, err = readAll(ctx, log, reader, names, fn)
	return err
}

// readAll reads the topic to its end and returns the position from which to continue.
func readAll(
	ctx context.Context, log kafka.Config, reader *kafka.Reader, names topology.Names, fn func(*rkcyv1.ConfigVersion),
) (at position, err error) {
	at.chain.logger = log.Logger
	at.offset, err = reader.ReadTo(ctx, topic(names), kafka.OffsetBeginning, func(r logrecord.Record) error {
		if v := at.chain.next(r); v != nil {
			fn(v)
		}
		return nil
	})
	if err != nil {
		return at, kafka.Unavailable(err)
	}
	return at, nil
}

type position struct {
	chain  chain
	offset int64
}

func topic(names topology.Names) logrecord.TopicPartition {
	return logrecord.TopicPartition{Topic: names.ConfigTopic()}
}

// State is a snapshot of the instances of all config Concerns. Neither it nor its instances may be
// modified.
type State struct {
	// Version is the latest version included in the state.
	Version uint64
	// Position is the latest version that Follow has read, including those that it has skipped.
	Position uint64
	// Sets maps Concern names to their instances.
	Sets map[string]Set
}

// Set holds the instances of one config Concern.
type Set struct {
	Version uint64
	Time    time.Time
	Author  string
	// Instances maps keys to instances.
	Instances map[string]proto.Message
}

// with returns a copy of s with version v applied.
func (s *State) with(v *rkcyv1.ConfigVersion, set Set) *State {
	next := &State{Version: v.GetVersion(), Sets: maps.Clone(s.Sets)}
	if next.Sets == nil {
		next.Sets = map[string]Set{}
	}
	next.Sets[v.GetConcern()] = set
	return next
}

// Decode decodes the instances in v. It fails with errcode.DataLoss if an instance is not a valid
// message of the Concern or does not match the key it is stored under.
func (d Definition) Decode(v *rkcyv1.ConfigVersion) (Set, error) {
	set := Set{
		Version: v.GetVersion(), Time: time.UnixMilli(v.GetTimeMs()), Author: v.GetAuthor(),
		Instances: make(map[string]proto.Message, len(v.GetInstances())),
	}
	for _, i := range v.GetInstances() {
		m := d.New()
		if err := proto.Unmarshal(i.GetValue(), m); err != nil {
			return Set{}, txn.Errorf(errcode.DataLoss, "version %d: instance %q of %s cannot be decoded: %w",
				v.GetVersion(), i.GetKey(), d.Name, err)
		}
		if key := d.KeyOf(m); key != i.GetKey() {
			return Set{}, txn.Errorf(errcode.DataLoss,
				"version %d: instance %q of %s has the key %q in its value; the two keys must match",
				v.GetVersion(), i.GetKey(), d.Name, key)
		}
		set.Instances[i.GetKey()] = m
	}
	return set, nil
}

// Follow reads the config topic to its end and calls fn with the resulting state. It then calls fn
// after each new version until ctx is done, and returns nil. fn runs on the caller's goroutine. An
// unusable version is logged and leaves the Concern's set unchanged. Versions of Concerns that are
// not in definitions are skipped.
func Follow(ctx context.Context, log kafka.Config, names topology.Names, definitions []Definition, fn func(*State)) error {
	log = log.WithDefaults()
	byName := map[string]Definition{}
	for _, d := range definitions {
		byName[d.Name] = d
	}
	reader, err := kafka.NewReader(log)
	if err != nil {
		return err
	}
	defer reader.Close()
	state := &State{}
	take := func(v *rkcyv1.ConfigVersion) {
		d, ok := byName[v.GetConcern()]
		if !ok {
			log.Logger.Debug("ignoring a version of an unknown config Concern", "concern", v.GetConcern(), "version", v.GetVersion())
			return
		}
		set, err := d.Decode(v)
		if err != nil {
			log.Logger.Error("a published set of a config Concern cannot be used; keeping the previous set",
				"concern", v.GetConcern(), "version", v.GetVersion(), "author", v.GetAuthor(), "error", err)
			return
		}
		state = state.with(v, set)
	}
	at, err := readAll(ctx, log, reader, names, take)
	report := func() { fn(&State{Version: state.Version, Position: at.chain.latest, Sets: state.Sets}) }
	if err == nil {
		report()
		err = reader.Follow(ctx, topic(names), at.offset, nil, func(r logrecord.Record) {
			if v := at.chain.next(r); v != nil {
				take(v)
				report()
			}
		})
	}
	if ctx.Err() != nil {
		return nil // cancellation by the caller is not an error
	}
	return err
}
