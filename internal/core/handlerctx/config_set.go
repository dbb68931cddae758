package handlerctx

import (
	"google.golang.org/protobuf/proto"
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

// Get returns an instance of a config Concern, which the caller must not modify. s may be nil.
func (s *ConfigSet) Get(concern, key string) (instance proto.Message, ok bool) {
	if s == nil {
		return nil, false
	}
	instance, ok = s.sets[concern][key]
	return instance, ok
}
