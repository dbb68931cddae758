package storagetest

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// ChildMapping returns a mapping with one child table of each form: TABLE_word has an integer row
// key, TABLE_part has a text row key, and TABLE_note has at most one row per instance.
func (k Kind) ChildMapping(concern, table string) rkcyimpl.Mapping {
	m := k.Mapping(concern, table)
	inChildTables := []string{"words", "parts", "maybe_text"}
	var kept []rkcyimpl.Column
	for _, c := range m.Columns {
		if !slices.Contains(inChildTables, c.Name) {
			kept = append(kept, c)
		}
	}
	all := m.Columns
	encode, decode := m.Encode, m.Decode
	m.Columns = kept
	m.Encode = func(in proto.Message) ([]any, error) {
		values, err := encode(in)
		if err != nil {
			return nil, err
		}
		var out []any
		for i, c := range all {
			if !slices.Contains(inChildTables, c.Name) {
				out = append(out, values[i])
			}
		}
		return out, nil
	}
	m.Decode = func(row []any) (proto.Message, error) {
		values := make([]any, len(all))
		next := 0
		for i, c := range all {
			if !slices.Contains(inChildTables, c.Name) {
				values[i] = row[next]
				next++
			}
		}
		return decode(values)
	}
	owner := rkcyimpl.Column{Name: "thing_id", Type: pgtype.Text, Key: true}
	m.Children = []rkcyimpl.ChildTable{
		{
			Table: table + "_word", RowKey: "order",
			Columns: []rkcyimpl.Column{
				owner, {Name: "order", Type: pgtype.Integer}, {Name: "word", Type: pgtype.Text, NotNull: true, Index: true},
			},
			Encode: k.encodeWords, Decode: k.decodeWords,
		},
		{
			Table: table + "_part", RowKey: "name",
			Columns: []rkcyimpl.Column{{Name: "part", Type: pgtype.Bytea, NotNull: true}, {Name: "name", Type: pgtype.Text}, owner},
			Encode:  k.encodeParts, Decode: k.decodeParts,
		},
		{
			Table:   table + "_note",
			Columns: []rkcyimpl.Column{owner, {Name: "note", Type: pgtype.Text}},
			Encode:  k.encodeNote, Decode: k.decodeNote,
		},
	}
	return m
}

func (k Kind) field(name string) protoreflect.FieldDescriptor {
	return k.desc.Fields().ByName(protoreflect.Name(name))
}

func (k Kind) id(m proto.Message) string { return m.ProtoReflect().Get(k.field("id")).String() }

func (k Kind) encodeWords(m proto.Message) ([][]any, error) {
	list := m.ProtoReflect().Get(k.field("words")).List()
	var rows [][]any
	for i := list.Len() - 1; i >= 0; i-- { // the order must not matter
		rows = append(rows, []any{k.id(m), int32(i), list.Get(i).String()}) //nolint:gosec // the value is too small to overflow
	}
	return rows, nil
}

func (k Kind) decodeWords(m proto.Message, rows [][]any) error {
	list := m.ProtoReflect().Mutable(k.field("words")).List()
	for _, r := range rows {
		word, ok := r[2].(string)
		if !ok {
			return fmt.Errorf("the word column has type %T, want string", r[2])
		}
		list.Append(protoreflect.ValueOfString(word))
	}
	return nil
}

func (k Kind) encodeParts(m proto.Message) (rows [][]any, err error) {
	m.ProtoReflect().Get(k.field("parts")).Map().Range(func(key protoreflect.MapKey, v protoreflect.Value) bool {
		var raw []byte
		raw, err = proto.MarshalOptions{Deterministic: true}.Marshal(v.Message().Interface())
		rows = append(rows, []any{raw, key.String(), k.id(m)})
		return err == nil
	})
	return rows, err
}

func (k Kind) decodeParts(m proto.Message, rows [][]any) error {
	parts := m.ProtoReflect().Mutable(k.field("parts")).Map()
	for i, r := range rows {
		name, ok := r[1].(string)
		raw, fine := r[0].([]byte)
		if !ok || !fine {
			return fmt.Errorf("the part and name columns have types %T and %T, want []byte and string", r[0], r[1])
		}
		if i > 0 && rows[i-1][1].(string) >= name { //nolint:forcetypeassert // checked in the previous iteration
			return fmt.Errorf("%q is out of order after %q", name, rows[i-1][1])
		}
		part := parts.NewValue()
		if err := proto.Unmarshal(raw, part.Message().Interface()); err != nil {
			return err
		}
		parts.Set(protoreflect.ValueOfString(name).MapKey(), part)
	}
	return nil
}

func (k Kind) encodeNote(m proto.Message) ([][]any, error) {
	if !m.ProtoReflect().Has(k.field("maybe_text")) {
		return nil, nil
	}
	return [][]any{{k.id(m), m.ProtoReflect().Get(k.field("maybe_text")).String()}}, nil
}

func (k Kind) decodeNote(m proto.Message, rows [][]any) error {
	note, ok := rows[0][1].(string)
	if !ok {
		return fmt.Errorf("the note column has type %T, want string", rows[0][1])
	}
	m.ProtoReflect().Set(k.field("maybe_text"), protoreflect.ValueOfString(note))
	return nil
}
