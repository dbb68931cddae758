package concern

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
)

// ConfigSet is an immutable snapshot of the instances of all config Concerns.
type ConfigSet struct {
	// Version is the version of the latest record in the snapshot.
	Version uint64
	// Position is the latest version that was read. It exceeds Version if this program could not use the last ones.
	Position uint64
	sets     map[string]map[string]proto.Message
}

// With returns a copy of s, which may be nil, with the instances of one config Concern replaced.
// The caller must not modify instances afterwards.
func (s *ConfigSet) With(version uint64, concern string, instances map[string]proto.Message) *ConfigSet {
	next := &ConfigSet{Version: version, Position: version, sets: map[string]map[string]proto.Message{}}
	if s != nil {
		for name, set := range s.sets {
			next.sets[name] = set
		}
	}
	next.sets[concern] = instances
	return next
}

// ConfigOf returns a copy of an instance of a config Concern, and whether it exists. It panics if M
// is the wrong type.
func ConfigOf[M proto.Message](c Context, concern, key string) (m M, ok bool) {
	if c.readConfig() == nil {
		return m, false
	}
	found, ok := c.config.sets[concern][key]
	if !ok {
		return m, false
	}
	if m, ok = codec.Clone(found).(M); !ok {
		panic(fmt.Sprintf("config Concern %s has instances of type %T, not %T", concern, found, m))
	}
	return m, true
}

// ConfigDefinition describes a config Concern. It is normally generated.
type ConfigDefinition struct {
	// Name follows the same rules as Definition.Name.
	Name string
	// New returns an empty instance.
	New func() proto.Message
	// KeyOf returns the key of an instance.
	KeyOf func(proto.Message) string
	// Validate, if set, checks each instance before it is published.
	Validate func(proto.Message) error
}
