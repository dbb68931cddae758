package configset

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/protofile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Replacement is a validated set of instances that can be reviewed before it is published. It is
// not safe for concurrent use.
type Replacement struct {
	// Current is the latest version of this Concern, nil if there is none.
	Current *rkcyv1.ConfigVersion
	// Changes lists the differences from Current, sorted by key. It is empty if there are none.
	Changes []Change

	log     kafka.Config
	names   topology.Names
	version uint64 // the version number to publish
	wanted  *rkcyv1.ConfigVersion
}

// PrepareReplace validates the instances and compares them with the published set, without changing anything.
// If an instance is invalid, the error has type protofile.Faults. It also fails if the config topic or the
// platform topic cannot be read, or if the set is too large for the platform's message size limit.
func PrepareReplace(
	ctx context.Context, log kafka.Config, names topology.Names, d Definition, instances []proto.Message,
) (*Replacement, error) {
	if faults := d.check(instances, numbered); len(faults) > 0 {
		return nil, faults
	}
	wanted, err := d.encode(instances)
	if err != nil {
		return nil, err
	}
	r := &Replacement{log: log.WithDefaults(), names: names, version: 1, wanted: wanted}
	after := map[string]proto.Message{}
	for _, m := range instances {
		after[d.KeyOf(m)] = m
	}
	if err := Read(ctx, log, names, func(v *rkcyv1.ConfigVersion) {
		r.version = v.GetVersion() + 1
		if v.GetConcern() == d.Name {
			r.Current = v
		}
	}); err != nil {
		return nil, err
	}
	state, err := registry.Read(ctx, r.log, names)
	if err != nil {
		return nil, err
	}
	if err := checkSize(wanted, topology.MessageBytes(state.Current.GetConfig())); err != nil {
		return nil, err
	}
	before, err := d.Decode(r.Current)
	if err != nil { // a corrupt set must still be replaceable
		r.log.Logger.Warn("cannot decode the published set; treating it as empty", "concern", d.Name, "error", err)
	}
	r.Changes = compare(before.Instances, after)
	return r, nil
}

// encode returns a ConfigVersion that holds the given instances, serialized and sorted by key. It does not set
// the version number.
func (d Definition) encode(instances []proto.Message) (*rkcyv1.ConfigVersion, error) {
	v := &rkcyv1.ConfigVersion{Concern: d.Name}
	for _, m := range instances {
		value, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
		if err != nil {
			return nil, txn.Errorf(errcode.InvalidArgument, "instance %q of %s: %w", d.KeyOf(m), d.Name, err)
		}
		v.Instances = append(v.Instances, &rkcyv1.ConfigInstance{Key: d.KeyOf(m), Value: value})
	}
	slices.SortFunc(v.Instances, func(a, b *rkcyv1.ConfigInstance) int { return strings.Compare(a.GetKey(), b.GetKey()) })
	return v, nil
}

// CheckSize returns an error if a set is too large to be published under the given message limit.
func CheckSize(d Definition, instances []proto.Message, messageBytes int) error {
	v, err := d.encode(instances)
	if err != nil {
		return err
	}
	return checkSize(v, messageBytes)
}

func checkSize(v *rkcyv1.ConfigVersion, messageBytes int) error {
	if size, limit := proto.Size(v), txnlimit.RecordBytes(messageBytes); size > limit {
		return protofile.Faults{{
			Message: fmt.Sprintf("the set has %d bytes; at most %d are allowed while kafka.max_message_bytes is %d",
				size, limit, messageBytes),
		}}
	}
	return nil
}

// Apply publishes the set and returns the new version. If there are no changes, it returns Current.
// It fails with errcode.Aborted if another version has been published since PrepareReplace.
func (r *Replacement) Apply(ctx context.Context, author string) (*rkcyv1.ConfigVersion, error) {
	if len(r.Changes) == 0 {
		return r.Current, nil
	}
	version := proto.CloneOf(r.wanted)
	version.Version, version.TimeMs, version.Author = r.version, time.Now().UnixMilli(), author
	value, err := proto.Marshal(version)
	if err != nil {
		return nil, fmt.Errorf("version of %s: %w", version.GetConcern(), err)
	}
	producer, err := kafka.NewProducer(r.log)
	if err != nil {
		return nil, err
	}
	defer producer.Close()
	if err := producer.Send(ctx, r.names.ConfigTopic(), 0, []byte(version.GetConcern()), value); err != nil {
		return nil, fmt.Errorf("publish version %d of %s: %w", version.GetVersion(), version.GetConcern(), err)
	}
	// Read the topic back to see whether this record was the first with its version number.
	var won *rkcyv1.ConfigVersion
	if err := Read(ctx, r.log, r.names, func(v *rkcyv1.ConfigVersion) {
		if v.GetVersion() == version.GetVersion() {
			won = v
		}
	}); err != nil {
		return nil, fmt.Errorf("version %d of %s was sent, but it is unknown whether it took effect: %w",
			version.GetVersion(), version.GetConcern(), err)
	}
	if !proto.Equal(won, version) {
		return nil, txn.Errorf(errcode.Aborted,
			"%s published version %d (%s) at the same time; nothing was changed; review the differences and try again",
			won.GetAuthor(), won.GetVersion(), won.GetConcern())
	}
	return version, nil
}

// ChangeKind is the type of a Change.
type ChangeKind string

// The kinds of changes.
const (
	ChangeAdd    ChangeKind = "add"
	ChangeUpdate ChangeKind = "change"
	ChangeRemove ChangeKind = "remove"
)

// Change is the difference in one instance between two sets.
type Change struct {
	Kind ChangeKind
	Key  string
	// Before is the published instance, or nil for ChangeAdd.
	Before proto.Message
	// After is the new instance, or nil for ChangeRemove.
	After proto.Message
}

func compare(before, after map[string]proto.Message) []Change {
	all := maps.Clone(after)
	maps.Copy(all, before)
	var changes []Change
	for _, key := range slices.Sorted(maps.Keys(all)) {
		b, a := before[key], after[key]
		switch {
		case b == nil:
			changes = append(changes, Change{Kind: ChangeAdd, Key: key, After: a})
		case a == nil:
			changes = append(changes, Change{Kind: ChangeRemove, Key: key, Before: b})
		case !proto.Equal(a, b):
			changes = append(changes, Change{Kind: ChangeUpdate, Key: key, Before: b, After: a})
		}
	}
	return changes
}

// String returns a one-line description of the change.
func (c Change) String() string {
	if c.Kind != ChangeUpdate {
		m := c.After
		if m == nil {
			m = c.Before
		}
		return fmt.Sprintf("%s %s: %s", c.Kind, c.Key, JSON(m))
	}
	return fmt.Sprintf("%s %s: %s", c.Kind, c.Key, strings.Join(differences(c.Before, c.After), ", "))
}
