package verify

import (
	"bytes"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Matcher returns a function that reports whether found, a row or a cached instance, stores the
// committed state of an instance. An absent instance or row is nil or has version 0.
//
// The function ignores the fields that the table does not store.
func Matcher(mappings []rkcyimpl.Mapping) func(concern, key string, committed, found *rkcyv1.Instance) bool {
	return func(concern, key string, committed, found *rkcyv1.Instance) bool {
		return tableOf(mappings, concern).matches(key, committed, found)
	}
}

// table is the mapping of a Concern.
type table struct{ rkcyimpl.Mapping }

// tableOf returns the table of a Concern, or the zero value if it has no mapping.
func tableOf(mappings []rkcyimpl.Mapping, concern string) table {
	for _, m := range mappings {
		if m.Concern == concern {
			return table{m}
		}
	}
	return table{}
}

// hasUnloggedRows reports whether the table may legitimately have rows that no change has written. An
// index is backfilled from the rows of its Concern.
func (t table) hasUnloggedRows() bool { return t.Existing || t.Index != nil }

func (t table) matches(key string, committed, found *rkcyv1.Instance) bool {
	switch {
	case t.InsertOnly:
		return true
	case committed.GetVersion() != found.GetVersion():
		return false
	case bytes.Equal(committed.GetValue(), found.GetValue()):
		return true
	case t.New == nil:
		return false
	}
	// Compare messages, because equal values can have different encodings, for example in JSON.
	want, wantErr := t.stored(key, committed)
	got, gotErr := t.stored(key, found)
	return wantErr == nil && gotErr == nil && proto.Equal(want, got)
}

// stored returns an instance as it would be read back from its row.
func (t table) stored(key string, instance *rkcyv1.Instance) (proto.Message, error) {
	m := t.New()
	if err := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(instance.GetValue(), m); err != nil {
		return nil, err
	}
	row, err := t.Row(key, m)
	if err != nil {
		return nil, err
	}
	return t.Decode(row)
}
