package rkcyimpl

import (
	"google.golang.org/protobuf/proto"
)

// IndexSource describes how the table of an index Concern follows from the rows of the indexed Concern. A target uses
// it to backfill that table.
type IndexSource struct {
	// Of is the mapping of the indexed Concern.
	Of Mapping
	// Field is the name of the unique field. It is empty for a secondary index.
	Field string
	// Value returns the key of the index instance that lists the given instance, or "" if that instance is not indexed.
	Value func(proto.Message) string
	// Order returns the sort key of an instance in a secondary index. It may be nil.
	Order func(proto.Message) []byte
	// Layout identifies the definition of a secondary index. It is empty for a unique field.
	Layout string
	// Retired is true if the program lacks the index, so that its table is never backfilled.
	Retired bool
}

// Unique reports whether the index enforces a unique field.
func (s *IndexSource) Unique() bool { return s.Field != "" }
