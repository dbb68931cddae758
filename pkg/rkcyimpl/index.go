package rkcyimpl

import (
	"google.golang.org/protobuf/proto"
)

// Unique declares that no two instances have the same value in a field.
type Unique struct {
	// Field is the name of the field.
	Field string
	// Index is the name of the index Concern, which has one instance per reserved value.
	Index string
	// Value returns the value of the field. Empty values need not be unique.
	Value func(proto.Message) string
	// PartitionKey selects the partition key in the results of Value; see Concern.PartitionKey.
	PartitionKey int32
}

// Reference declares that an instance, the child, refers to another instance, its parent, which must exist when the
// reference is set.
type Reference struct {
	// Concern is the name of the parent's Concern.
	Concern string
	// Key returns the key of the parent, or "" if there is none.
	Key func(proto.Message) string
	// Index, if set, names the child's secondary index whose Value is Key. A parent cannot be deleted while its list
	// in that index has an entry. Without an index, nothing prevents the deletion.
	Index string
}

// Index declares a secondary index. For each value of the indexed fields, it keeps an ordered list of keys, of any
// length. The pages of that list are instances of a separate Concern, so a function that reads it locks it like any other
// instance, and sees no phantoms.
type Index struct {
	// Name is the name of the index Concern.
	Name string
	// Value returns the value of the indexed fields, which must be a valid key. An instance whose value is empty is
	// not indexed.
	Value func(proto.Message) string
	// PartitionKey selects the partition key in the results of Value; see Concern.PartitionKey.
	PartitionKey int32
	// Order, if set, returns the sort key of an instance. Sort keys are compared bytewise, and ties are sorted by key.
	// A command fails if it would store an instance whose sort key has more than 1,024 bytes.
	Order func(proto.Message) []byte
	// Layout describes Value and Order, and must change whenever their results do. The platform refuses to use lists
	// that were built with another layout.
	Layout string
	// Inputs returns the top-level fields on which Value and Order depend, given a result of Value. For a part of a composite
	// key, the name is followed by a dot and the column. A field's Value is empty, unless it is a string that all instances of
	// that list share. If Inputs is nil, the index cannot be read with the rights of an end user.
	Inputs func(value string) []struct{ Field, Value string }
}
