package pg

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
	"github.com/rocketcycle/rocketcycle/pkg/storage"
)

// extension adds the fields of other releases to a mapping. Instances keep their Go type, in which those fields are
// unknown fields. An extension is immutable once extend has returned.
type extension struct {
	own storage.Mapping
	// columns begins with own.Columns.
	columns []storage.Column
	// fields holds the top-level fields that own does not define, or defines with fewer nested fields.
	fields map[protowire.Number]*addedField
}

// addedField is a field as another release defines it. codec is nil if that release does not store it.
type addedField struct {
	desc  protoreflect.MessageDescriptor
	codec *pgtype.Codec
	// at holds the positions of its columns in extension.columns.
	at []int
}

// emptyMapping returns a mapping to the table of m that has no fields, for a Concern that the program does not define.
func emptyMapping(m *model) storage.Mapping {
	empty := storage.Mapping{
		Concern: m.Concern, Schema: m.Schema, Table: m.Table, Existing: m.Existing, InsertOnly: m.InsertOnly,
		New:    func() proto.Message { return &emptypb.Empty{} },
		Encode: func(proto.Message) ([]any, error) { return nil, nil },
		Decode: func([]any) (proto.Message, error) { return &emptypb.Empty{}, nil },
	}
	if m.IsIndex { // only a program that defines the index can backfill it
		empty.Index = &storage.IndexSource{Retired: true}
	}
	return empty
}

// extend returns the extension of mine by other models of its Concern, which are listed from the latest to the
// earliest. exists reports whether the table has a column. The error explains why a program with mine would lose data.
func extend(mine *model, others []*model, exists func(column string) bool) (*extension, error) {
	e := &extension{columns: slices.Clone(mine.Columns), fields: map[protowire.Number]*addedField{}}
	for _, other := range others {
		for i := range other.desc.Fields().Len() {
			if err := e.consider(mine, other, other.desc.Fields().Get(i), exists); err != nil {
				return nil, err
			}
		}
	}
	return e, nil
}

// consider adds a field of other, unless the extension can already store it.
func (e *extension) consider(mine, other *model, fd protoreflect.FieldDescriptor, exists func(string) bool) error {
	number, columns := fd.Number(), other.columnsOf(fd)
	if mine.desc.ReservedRanges().Has(number) || slices.ContainsFunc(columns, func(c storage.Column) bool { return !exists(c.Name) }) {
		return nil // the field was removed, or a migration has dropped or renamed its column
	}
	own, gained := mine.desc.Fields().ByNumber(number), fd
	var ownColumns []storage.Column
	if own != nil {
		ownColumns = mine.columnsOf(own)
	}
	if ownColumns != nil && columns != nil && e.position(columns[0].Name) < 0 {
		return fmt.Errorf("another release stores field number %d of %s in column %s, but this one in column %s; "+
			"if the field was renamed, keep its column with %s; if not, give it another number, or drop the unused column",
			number, mine.Message, columns[0].Name, ownColumns[0].Name, keepColumn(columns[0].Name))
	}
	if ownColumns == nil && columns != nil && mine.isGenerated() {
		own = nil // transient here, but the other release relies on its column
	}
	if earlier := e.fields[number]; earlier != nil {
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
	taken := own == nil && slices.ContainsFunc(columns, func(c storage.Column) bool { return e.position(c.Name) >= 0 })
	switch {
	case taken: // the column now belongs to another field
	case columns == nil && (!other.isGenerated() || ownColumns != nil), columns != nil && own != nil && e.position(columns[0].Name) < 0:
		return fmt.Errorf("another release stores field %s with a hand-written mapping, "+
			"which only that release can read and write; run that release, or define the field",
			gained.FullName())
	default:
		e.add(fd, columns)
	}
	return nil
}

// keepColumn returns the option that stores a field in the given column.
func keepColumn(name string) string {
	return fmt.Sprintf("[(rkcy.v1.field).column = {name: %q}]", name)
}

// position returns the index of a column in e.columns, or -1.
func (e *extension) position(name string) int {
	return slices.IndexFunc(e.columns, func(c storage.Column) bool { return c.Name == name })
}

func (e *extension) add(fd protoreflect.FieldDescriptor, columns []storage.Column) {
	f := &addedField{desc: fd.ContainingMessage()}
	if columns != nil {
		f.codec = pgtype.NewCodec(f.empty, fd.Number())
	}
	for _, c := range columns {
		if e.position(c.Name) < 0 {
			e.columns = append(e.columns, c)
		}
		f.at = append(f.at, e.position(c.Name))
	}
	e.fields[fd.Number()] = f
}

func (f *addedField) empty() proto.Message { return dynamicpb.NewMessage(f.desc) }

// mapping returns own with the added fields. It must be called once, before any other method.
func (e *extension) mapping(own storage.Mapping) storage.Mapping {
	e.own = own
	own.Columns, own.Encode, own.Decode = e.columns, e.encode, e.decode
	return own
}

// split divides an encoded instance into a message for each added field that is stored, and the encoding of the
// fields that were not added.
func (e *extension) split(raw []byte) (added map[protowire.Number]proto.Message, rest []byte, err error) {
	added = map[protowire.Number]proto.Message{}
	for number, f := range e.fields {
		if f.codec != nil {
			added[number] = f.empty()
		}
	}
	for len(raw) > 0 && err == nil {
		number, _, size := protowire.ConsumeField(raw)
		switch {
		case size < 0:
			return nil, nil, protowire.ParseError(size)
		case e.fields[number] == nil:
			rest = append(rest, raw[:size]...)
		case added[number] != nil:
			err = codec.MergeUntrusted(raw[:size], added[number])
		}
		raw = raw[size:]
	}
	return added, rest, err
}

// unknownField is like txnlimit.UnknownField for an instance and its encoding, but ignores the added fields. e may be nil.
func (e *extension) unknownField(m proto.Message, raw []byte) (protoreflect.MessageDescriptor, protowire.Number) {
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

func (e *extension) encode(m proto.Message) ([]any, error) {
	values, err := e.own.Encode(m)
	if err != nil {
		return nil, err
	}
	raw, err := codec.Marshal(m)
	if err != nil {
		return nil, err
	}
	added, _, err := e.split(raw)
	if err != nil {
		return nil, err
	}
	values = append(values, make([]any, len(e.columns)-len(e.own.Columns))...)
	for number, field := range added {
		part, err := e.fields[number].codec.Encode(field)
		if err != nil {
			return nil, err
		}
		for i, at := range e.fields[number].at {
			values[at] = part[i]
		}
	}
	return values, nil
}

func (e *extension) decode(values []any) (proto.Message, error) {
	m, err := e.own.Decode(values[:len(e.own.Columns)])
	if err != nil {
		return nil, err
	}
	for _, number := range slices.Sorted(maps.Keys(e.fields)) { // equal rows must yield equal bytes
		f := e.fields[number]
		if f.codec == nil {
			continue
		}
		part := make([]any, len(f.at))
		for i, at := range f.at {
			part[i] = values[at]
		}
		field, err := f.codec.Decode(part)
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
