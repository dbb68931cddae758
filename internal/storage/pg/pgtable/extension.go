package pgtable

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// Extension adds the fields of other releases to a mapping. Instances keep their Go type, in which those fields are
// unknown fields. An extension is immutable once extend has returned.
type Extension struct {
	own rkcyimpl.Mapping
	// Columns begins with own.Columns.
	Columns []rkcyimpl.Column
	// Fields holds the top-level fields that own does not define, or defines with fewer nested fields.
	Fields map[protowire.Number]*addedField
}

// addedField is a field as another release defines it. codec is nil if that release does not store it.
type addedField struct {
	desc  protoreflect.MessageDescriptor
	Codec *pgtype.Codec
	// At holds the positions of its columns in extension.columns.
	At []int
}

// EmptyMapping returns a mapping to the table of m that has no fields, for a Concern that the program does not define.
func EmptyMapping(m *Model) rkcyimpl.Mapping {
	empty := rkcyimpl.Mapping{
		Concern: m.Concern, Schema: m.Schema, Table: m.Table, Existing: m.Existing, InsertOnly: m.InsertOnly,
		VersionColumns: m.VersionColumns,
		New:            func() proto.Message { return &emptypb.Empty{} },
		Encode:         func(*rkcyimpl.Row, []byte) error { return nil },
		Decode:         func([]any) (proto.Message, error) { return &emptypb.Empty{}, nil },
	}
	if m.IsIndex { // only a program that defines the index can backfill it
		empty.Index = &rkcyimpl.IndexSource{Retired: true}
	}
	return empty
}

// Extend returns the extension of mine by other models of its Concern, which are listed from the latest to the
// earliest. exists reports whether the table has a column. The error explains why a program with mine would lose data.
func Extend(mine *Model, others []*Model, exists func(column string) bool) (*Extension, error) {
	e := &Extension{Columns: slices.Clone(mine.Columns), Fields: map[protowire.Number]*addedField{}}
	for _, other := range others {
		if other.VersionColumns && !mine.VersionColumns {
			return nil, fmt.Errorf("another release keeps the versions of its instances in table %s, where this one would not find them; "+
				"set the option version_columns", mine.TableName())
		}
		for i := range other.Desc.Fields().Len() {
			if err := e.consider(mine, other, other.Desc.Fields().Get(i), exists); err != nil {
				return nil, err
			}
		}
	}
	return e, nil
}

// consider adds a field of other, unless the extension can already store it.
func (e *Extension) consider(mine, other *Model, fd protoreflect.FieldDescriptor, exists func(string) bool) error {
	number, columns := fd.Number(), other.columnsOf(fd)
	if mine.Desc.ReservedRanges().Has(number) || slices.ContainsFunc(columns, func(c rkcyimpl.Column) bool { return !exists(c.Name) }) {
		return nil // the field was removed, or a migration has dropped or renamed its column
	}
	own, gained := mine.Desc.Fields().ByNumber(number), fd
	var ownColumns []rkcyimpl.Column
	if own != nil {
		ownColumns = mine.columnsOf(own)
	}
	if ownColumns != nil && columns != nil && e.Position(columns[0].Name) < 0 {
		return fmt.Errorf("another release stores field number %d of %s in column %s, but this one in column %s; "+
			"if the field was renamed, keep its column with %s; if not, give it another number, or drop the unused column",
			number, mine.Message, columns[0].Name, ownColumns[0].Name, KeepColumn(columns[0].Name))
	}
	if ownColumns == nil && columns != nil && mine.isGenerated() {
		own = nil // transient here, but the other release relies on its column
	}
	if earlier := e.Fields[number]; earlier != nil {
		own = earlier.desc.Fields().ByNumber(number)
	}
	if own != nil {
		d := nestedDifference{seen: map[protoreflect.FullName]bool{}}
		d.compare(own.Message(), fd.Message())
		switch gained = d.gained; {
		case d.renamed != nil && columns != nil:
			return fmt.Errorf("another release stores nested field number %d as %s, "+
				"and column %s has that name in its JSON; keep the name, or give the field another number",
				d.renamed.Number(), d.renamed.FullName(), columns[0].Name)
		case gained == nil:
			return nil
		case d.lost != nil && columns != nil:
			return fmt.Errorf("another release stores the nested field %s, but not %s, "+
				"so neither can write column %s for both; define the first, or reserve its number",
				gained.FullName(), d.lost.FullName(), columns[0].Name)
		}
	}
	taken := own == nil && slices.ContainsFunc(columns, func(c rkcyimpl.Column) bool { return e.Position(c.Name) >= 0 })
	switch {
	case taken: // the column now belongs to another field
	case columns == nil && (!other.isGenerated() || ownColumns != nil), columns != nil && own != nil && e.Position(columns[0].Name) < 0:
		return fmt.Errorf("another release stores field %s with a hand-written mapping, "+
			"which only that release can read and write; run that release, or define the field",
			gained.FullName())
	default:
		e.add(fd, columns)
	}
	return nil
}

// KeepColumn returns the option that stores a field in the given column.
func KeepColumn(name string) string {
	return fmt.Sprintf("[(rkcy.v1.field).column = {name: %q}]", name)
}

// Position returns the index of a column in e.columns, or -1.
func (e *Extension) Position(name string) int {
	return slices.IndexFunc(e.Columns, func(c rkcyimpl.Column) bool { return c.Name == name })
}

func (e *Extension) add(fd protoreflect.FieldDescriptor, columns []rkcyimpl.Column) {
	f := &addedField{desc: fd.ContainingMessage()}
	if columns != nil {
		f.Codec = pgtype.NewCodec(f.Empty, fd.Number())
	}
	for _, c := range columns {
		if e.Position(c.Name) < 0 {
			e.Columns = append(e.Columns, c)
		}
		f.At = append(f.At, e.Position(c.Name))
	}
	e.Fields[fd.Number()] = f
}

func (f *addedField) Empty() proto.Message { return dynamicpb.NewMessage(f.desc) }

// Mapping returns own with the added fields. It must be called once, before any other method.
func (e *Extension) Mapping(own rkcyimpl.Mapping) rkcyimpl.Mapping {
	e.own = own
	own.Columns, own.Encode, own.Decode = e.Columns, e.encode, e.decode
	return own
}

// split divides an encoded instance into a message for each added field that is stored, and the encoding of the
// fields that were not added.
func (e *Extension) split(raw []byte) (added map[protowire.Number]proto.Message, rest []byte, err error) {
	added = map[protowire.Number]proto.Message{}
	for number, f := range e.Fields {
		if f.Codec != nil {
			added[number] = f.Empty()
		}
	}
	for len(raw) > 0 && err == nil {
		number, _, size := protowire.ConsumeField(raw)
		switch {
		case size < 0:
			return nil, nil, protowire.ParseError(size)
		case e.Fields[number] == nil:
			rest = append(rest, raw[:size]...)
		case added[number] != nil:
			err = codec.MergeUntrusted(raw[:size], added[number])
		}
		raw = raw[size:]
	}
	return added, rest, err
}

// UnknownField is like txnlimit.UnknownField for an instance and its encoding, but ignores the added fields. e may be nil.
func (e *Extension) UnknownField(m proto.Message, raw []byte) (protoreflect.MessageDescriptor, protowire.Number) {
	if e == nil {
		return txnlimit.UnknownField(m)
	}
	own := e.own.New()
	added, rest, err := e.split(raw)
	if cmp.Or(err, codec.Unmarshal(rest, own)) != nil {
		return txnlimit.UnknownField(m)
	}
	for _, field := range added {
		if in, number := txnlimit.UnknownField(field); in != nil {
			return in, number
		}
	}
	return txnlimit.UnknownField(own)
}

func (e *Extension) encode(row *rkcyimpl.Row, instance []byte) error {
	first := len(row.Values)
	if err := e.own.Encode(row, instance); err != nil {
		return err
	}
	added, _, err := e.split(instance)
	if err != nil {
		return err
	}
	row.Values = append(row.Values, make([]rkcyimpl.Value, len(e.Columns)-len(e.own.Columns))...)
	for number, field := range added {
		raw, err := codec.Marshal(field)
		if err != nil {
			return err
		}
		var part rkcyimpl.Row
		if err := e.Fields[number].Codec.Encode(&part, raw); err != nil {
			return err
		}
		for i, at := range e.Fields[number].At {
			row.Values[first+at] = part.Values[i]
		}
	}
	return nil
}

func (e *Extension) decode(values []any) (proto.Message, error) {
	m, err := e.own.Decode(values[:len(e.own.Columns)])
	if err != nil {
		return nil, err
	}
	for _, number := range slices.Sorted(maps.Keys(e.Fields)) { // equal rows must yield equal bytes
		f := e.Fields[number]
		if f.Codec == nil {
			continue
		}
		part := make([]any, len(f.At))
		for i, at := range f.At {
			part[i] = values[at]
		}
		field, err := f.Codec.Decode(part)
		if err != nil {
			return nil, err
		}
		raw, err := codec.Marshal(field)
		if err != nil {
			return nil, err
		}
		if fd := m.ProtoReflect().Descriptor().Fields().ByNumber(number); fd != nil {
			m.ProtoReflect().Clear(fd)
		}
		if err := codec.MergeUntrusted(raw, m); err != nil {
			return nil, err
		}
	}
	return m, nil
}
