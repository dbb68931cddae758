package storageapi

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// UniqueMapping returns the mapping of an index Concern: the internal Concern with which the platform
// enforces a unique field. Each of its instances reserves one value of the field and records the key
// of the instance that has that value. index is the name of the index Concern and, unless
// the indexed table is an existing one, of its table. In that case the table's name is rkcy_ followed by index.
func UniqueMapping(index string, source *rkcyimpl.IndexSource) rkcyimpl.Mapping {
	return indexMapping(index, source, rkcyimpl.Column{Name: "owner", Type: "text", NotNull: true},
		func(value, owner string) *rkcyv1.UniqueEntry { return &rkcyv1.UniqueEntry{Value: value, Owner: owner} })
}

// ListMapping returns the mapping of the index Concern of a secondary index. Each of its instances is a page of a
// list. The names are as for UniqueMapping.
func ListMapping(index string, source *rkcyimpl.IndexSource) rkcyimpl.Mapping {
	return indexMapping(index, source, rkcyimpl.Column{Name: "entries", Type: "bytea", NotNull: true},
		func(value string, entries []byte) *rkcyv1.IndexPage {
			return &rkcyv1.IndexPage{Value: value, Entries: entries}
		})
}

// indexMapping returns a mapping to the key column "value" and one other column, which holds a T. They store
// the fields 1 and 2 of M.
func indexMapping[M proto.Message, T any](
	index string, source *rkcyimpl.IndexSource, other rkcyimpl.Column, join func(string, T) M,
) rkcyimpl.Mapping {
	var zero T
	empty := func() proto.Message { return join("", zero) }
	table := pgtype.IndexTable(index, source != nil && source.Of.Existing)
	return rkcyimpl.Mapping{
		Index:   source,
		Concern: index,
		Table:   table,
		Columns: []rkcyimpl.Column{{Name: "value", Type: "text", Key: true}, other},
		New:     empty,
		Encode:  pgtype.NewCodec(empty, 1, 2).Encode,
		Decode: func(row []any) (proto.Message, error) {
			value, ok := row[0].(string)
			if !ok {
				return nil, fmt.Errorf("column 1 of index %s is a %T, not a string", index, row[0])
			}
			rest, ok := row[1].(T)
			if !ok {
				return nil, fmt.Errorf("column 2 of index %s is a %T, not a %T", index, row[1], zero)
			}
			return join(value, rest), nil
		},
	}
}
