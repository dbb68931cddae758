package codec

import (
	"sync"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// table describes a message type to the scanner. It is immutable.
type table struct {
	dense    []*field // by number, below maxDense
	sparse   map[uint64]*field
	flags    flags // apply to every message of the type
	mapEntry bool
}

const maxDense = 256

func (t *table) field(number uint64) *field {
	if number < uint64(len(t.dense)) {
		return t.dense[number]
	}
	return t.sparse[number]
}

// field describes how the runtime writes a field.
type field struct {
	tag uint64
	// rank orders the fields of a message. The members of a oneof share a rank.
	rank int32
	kind kind
	// again is what it means if the field follows one of the same rank.
	again flags
	// numbers is set for a list of numbers, and packed if they are written as one value.
	numbers, packed bool
	// omitZero is set if a zero or empty value is not written.
	omitZero bool
	nested   *table
	name     protoreflect.Name
}

// kind is a class of field types that the scanner treats alike. Values of the kinds below kindFixed32 start with a varint.
type kind uint8

const (
	kindString kind = iota
	kindBytes
	kindMessage
	kindBool
	kindInt32
	kindUint32
	kindVarint64
	kindFixed32
	kindFloat
	kindFixed64
	kindDouble
)

func kindOf(k protoreflect.Kind) kind {
	switch k {
	case protoreflect.StringKind:
		return kindString
	case protoreflect.BytesKind:
		return kindBytes
	case protoreflect.MessageKind:
		return kindMessage
	case protoreflect.BoolKind:
		return kindBool
	case protoreflect.Int32Kind, protoreflect.EnumKind:
		return kindInt32
	case protoreflect.Uint32Kind, protoreflect.Sint32Kind:
		return kindUint32
	case protoreflect.Fixed32Kind, protoreflect.Sfixed32Kind:
		return kindFixed32
	case protoreflect.FloatKind:
		return kindFloat
	case protoreflect.Fixed64Kind, protoreflect.Sfixed64Kind:
		return kindFixed64
	case protoreflect.DoubleKind:
		return kindDouble
	default:
		return kindVarint64
	}
}

// wire returns the wire type of a single value.
func (k kind) wire() protowire.Type {
	switch {
	case k <= kindMessage:
		return protowire.BytesType
	case k <= kindVarint64:
		return protowire.VarintType
	case k <= kindFloat:
		return protowire.Fixed32Type
	}
	return protowire.Fixed64Type
}

// tables caches the results of tableOf.
var tables sync.Map // protoreflect.MessageDescriptor to *table

func tableOf(md protoreflect.MessageDescriptor) *table {
	t, ok := tables.Load(md)
	if !ok {
		t = newTable(md, map[protoreflect.MessageDescriptor]*table{})
		tables.Store(md, t)
	}
	return t.(*table) //nolint:forcetypeassert // the map holds no other type
}

// newTable builds the table of a type. seen holds the tables that have been started, since types can be recursive.
func newTable(md protoreflect.MessageDescriptor, seen map[protoreflect.MessageDescriptor]*table) *table {
	if t := seen[md]; t != nil {
		return t
	}
	t := &table{sparse: map[uint64]*field{}, mapEntry: md.IsMapEntry()}
	seen[md] = t
	if md.RequiredNumbers().Len() > 0 {
		t.flags |= irregular
	}
	if md.FullName() == anyName {
		t.flags |= hasAny
	}
	for i := range md.Fields().Len() {
		fd := md.Fields().Get(i)
		if fd.Kind() == protoreflect.GroupKind {
			continue
		}
		f := newField(fd)
		if fd.Message() != nil {
			f.nested = newTable(fd.Message(), seen)
		}
		if n := int(fd.Number()); n < maxDense {
			t.dense = append(t.dense, make([]*field, max(n+1-len(t.dense), 0))...)
			t.dense[n] = f
		} else {
			t.sparse[f.tag>>3] = f
		}
	}
	return t
}

func newField(fd protoreflect.FieldDescriptor) *field {
	f := &field{rank: int32(fd.Number()), kind: kindOf(fd.Kind()), again: irregular, name: fd.Name()}
	wire := f.kind.wire()
	f.numbers = fd.IsList() && wire != protowire.BytesType
	switch oneof := fd.ContainingOneof(); {
	case fd.IsMap():
		f.again = unordered
	case f.numbers && fd.IsPacked():
		wire, f.packed, f.omitZero = protowire.BytesType, true, true
	case fd.IsList():
		f.again = 0
	case oneof != nil && !oneof.IsSynthetic(): // the runtime writes oneofs last
		f.rank = int32(protowire.MaxValidNumber) + 1 + int32(oneof.Index()) //nolint:gosec // a type has few oneofs
	default:
		f.omitZero = !fd.HasPresence() && !fd.ContainingMessage().IsMapEntry()
	}
	f.tag = protowire.EncodeTag(fd.Number(), wire)
	return f
}
