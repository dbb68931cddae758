package configset

import (
	"context"
	"log/slog"
	"maps"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/topology"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// chain tells the versions that count from the records of the topic.
type chain struct {
	logger *slog.Logger
	latest uint64
}

// next returns the version that a record has, or nil if it does not count.
func (c *chain) next(r kafka.Record) *rkcyv1.ConfigVersion {
	v := &rkcyv1.ConfigVersion{}
	if err := proto.Unmarshal(r.Value, v); err != nil {
		c.logger.Warn("a record on the config topic is not a version; it is ignored", "topic", r.Topic, "offset", r.Offset, "error", err)
		return nil
	}
	if v.GetVersion() != c.latest+1 {
		c.logger.Debug("a version lost against another", "topic", r.Topic, "offset", r.Offset, "version", v.GetVersion())
		return nil
	}
	c.latest = v.GetVersion()
	return v
}

// Read calls fn with every version that was published, in order. An Error with
// errcode.NotFound says that the platform was not set up, one with errcode.Unavailable
// that the brokers are away (bounded by ctx).
func Read(ctx context.Context, log kafka.Config, names topology.Names, fn func(*rkcyv1.ConfigVersion)) error {
	log = log.WithDefaults()
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return err
	}
	defer admin.Close()
	topics, err := admin.Topics(ctx)
	if err != nil {
		return away(err)
	}
	if _, exists := topics[names.ConfigTopic()]; !exists {
		return txn.Errorf(errcode.NotFound, "there is no topic %s; make it with the command \"platform update\"", names.ConfigTopic())
	}
	reader, err := kafka.NewReader(log)
	if err != nil {
		return err
	}
	defer reader.Close()
	_, err = readAll(ctx, log, reader, names, fn)
	return err
}

// readAll reads to the end, and returns the chain there and the offset.
func readAll(
	ctx context.Context, log kafka.Config, reader *kafka.Reader, names topology.Names, fn func(*rkcyv1.ConfigVersion),
) (at position, err error) {
	at.chain.logger = log.Logger
	at.offset, err = reader.ReadTo(ctx, topic(names), kafka.OffsetBeginning, func(r kafka.Record) error {
		if v := at.chain.next(r); v != nil {
			fn(v)
		}
		return nil
	})
	if err != nil {
		return at, away(err)
	}
	return at, nil
}

type position struct {
	chain  chain
	offset int64
}

func topic(names topology.Names) kafka.TopicPartition {
	return kafka.TopicPartition{Topic: names.ConfigTopic()}
}

// State has the instances of all config Concerns as they were at one moment.
// It is immutable, and so are the instances.
type State struct {
	// Version is that of the latest record that the state contains.
	Version uint64
	// Sets by name of the Concern.
	Sets map[string]Set
}

// Set has the instances of one config Concern.
type Set struct {
	Version uint64
	Time    time.Time
	Author  string
	// Instances by key.
	Instances map[string]proto.Message
}

// with returns the state in which a version has taken effect.
func (s *State) with(v *rkcyv1.ConfigVersion, set Set) *State {
	next := &State{Version: v.GetVersion(), Sets: maps.Clone(s.Sets)}
	if next.Sets == nil {
		next.Sets = map[string]Set{}
	}
	next.Sets[v.GetConcern()] = set
	return next
}

// Decode returns the instances that a version has. It fails where one of them
// is not of the Concern's message or has another key.
func (d Definition) Decode(v *rkcyv1.ConfigVersion) (Set, error) {
	set := Set{
		Version: v.GetVersion(), Time: time.UnixMilli(v.GetTimeMs()), Author: v.GetAuthor(),
		Instances: make(map[string]proto.Message, len(v.GetInstances())),
	}
	for _, i := range v.GetInstances() {
		m := d.New()
		if err := proto.Unmarshal(i.GetValue(), m); err != nil {
			return Set{}, txn.Errorf(errcode.DataLoss, "version %d: instance %q of %s cannot be decoded: %w", v.GetVersion(), i.GetKey(), d.Name, err)
		}
		if key := d.KeyOf(m); key != i.GetKey() {
			return Set{}, txn.Errorf(errcode.DataLoss, "version %d: instance %q of %s has the key %q", v.GetVersion(), i.GetKey(), d.Name, key)
		}
		set.Instances[i.GetKey()] = m
	}
	return set, nil
}

// away marks errors of brokers that could not be asked.
func away(err error) error { return txn.Errorf(errcode.Unavailable, "%w", err) }

// Follow reads the config topic to its end, calls fn with the state there, and
// then with each later one until ctx ends; then it returns nil. fn is called on
// the caller's goroutine. A record that cannot be used is logged, and the
// Concern's set stays as it was. Versions of Concerns without a definition are
// passed over.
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
	take := func(v *rkcyv1.ConfigVersion) bool {
		d, ok := byName[v.GetConcern()]
		if !ok {
			log.Logger.Debug("a version of a config Concern that this program does not have", "concern", v.GetConcern(), "version", v.GetVersion())
			return false
		}
		set, err := d.Decode(v)
		if err != nil {
			log.Logger.Error("a published set of a config Concern cannot be used; the one before stays",
				"concern", v.GetConcern(), "version", v.GetVersion(), "author", v.GetAuthor(), "error", err)
			return false
		}
		state = state.with(v, set)
		return true
	}
	at, err := readAll(ctx, log, reader, names, func(v *rkcyv1.ConfigVersion) { take(v) })
	if err == nil {
		fn(state)
		err = reader.Follow(ctx, topic(names), at.offset, nil, func(r kafka.Record) {
			if v := at.chain.next(r); v != nil && take(v) {
				fn(state)
			}
		})
	}
	if ctx.Err() != nil {
		return nil //nolint:nilerr // the caller ended it
	}
	return err
}
