package verify

import (
	"bytes"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Matcher returns a function that reports whether found, a row or a cached instance, stores the
// committed state of an instance. An absent instance or row is nil or has version 0.
//
// The function ignores the fields that the table does not store, the columns that other programs own,
// and the inserts and deletes that those programs may make.
func Matcher(mappings []storage.Mapping) func(concern, key string, committed, found *rkcyv1.Instance) bool {
	return func(concern, key string, committed, found *rkcyv1.Instance) bool {
		return tableOf(mappings, concern).matches(key, committed, found)
	}
}

// table is the mapping of a Concern, together with the writes that other programs are allowed to make.
type table struct {
	storage.Mapping
	// foreign is true if other programs own all columns, and insert and delete the rows.
	foreign bool
	// insertable is true if other programs may insert rows.
	insertable bool
}

// tableOf returns the table of a Concern, or the zero value if it has no mapping.
func tableOf(mappings []storage.Mapping, concern string) (t table) {
	indexed := false
	for _, m := range mappings {
		if m.Concern == concern {
			t.Mapping = m
		}
		indexed = indexed || m.Index != nil && !m.Index.Retired && m.Index.Of.Concern == concern
	}
	shared, all := t.Shared()
	t.foreign, t.insertable = all, shared && !indexed
	return t
}

// hasUnloggedRows reports whether the table may legitimately have rows that no change has written. An
// index is backfilled from the rows of its Concern.
func (t table) hasUnloggedRows() bool { return t.Existing || t.Index != nil || t.insertable }

func (t table) matches(key string, committed, found *rkcyv1.Instance) bool {
	switch {
	case t.foreign || t.InsertOnly || t.insertable && committed.GetVersion() == 0:
		return true
	case committed.GetVersion() != found.GetVersion():
		return false
	case bytes.Equal(committed.GetValue(), found.GetValue()):
		return true
	case t.New == nil:
		return false
	}
	want, wantErr := t.rows(key, committed)
	got, gotErr := t.rows(key, found)
	if wantErr != nil || gotErr != nil {
		return false
	}
	want.Values = slices.Clone(want.Values)
	for i, c := range t.Columns {
		if c.ReadOnly {
			want.Values[i] = got.Values[i]
		}
	}
	// Compare messages, because equal values can have different encodings, for example in JSON.
	a, wantErr := t.Instance(want)
	b, gotErr := t.Instance(got)
	return wantErr == nil && gotErr == nil && proto.Equal(a, b)
}

// rows returns the rows that store an instance.
func (t table) rows(key string, instance *rkcyv1.Instance) (storage.Rows, error) {
	m := t.New()
	if err := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(instance.GetValue(), m); err != nil {
		return storage.Rows{}, err
	}
	return t.Rows(key, m)
}
