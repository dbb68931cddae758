package codec

import (
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"unsafe"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
)

// table describes a message type to the scanner. It is immutable.
type table struct {
	short    [256]*field // by tag, for tags of one byte
	dense    []*field    // by number, below maxDense
	sparse   map[uint64]*field
	flags    flags // apply to every message of the type
	mapEntry bool
	name     protoreflect.FullName
	schema   uint32 // see Schema; set only by tableOf
	// reachesAny is true if a message of the type can contain an Any. Only the results of tableOf have it.
	reachesAny bool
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
	// omitZero is set if a zero or empty value is not written.
	omitZero bool
	// A number v is in the range of its type if v+bias <= limit.
	bias, limit uint64
	// negativeZero holds the bits of that value if the field is a floating-point number.
	negativeZero uint64
	nested       *table // of a message
	element      *field // of a list of numbers
	name         protoreflect.Name
	// jsNumber is the field's type if IsJSNumber is true for it, and 0 otherwise.
	jsNumber protoreflect.Kind
}

// kind is a class of field types that the scanner treats alike. Values of the kinds below kindVarint have a length prefix.
type kind uint8

const (
	kindString kind = iota
	kindBytes
	kindMessage
	kindPacked
	kindVarint
	kindFixed32
	kindFixed64
)

func (k kind) wire() protowire.Type {
	switch k {
	case kindVarint:
		return protowire.VarintType
	case kindFixed32:
		return protowire.Fixed32Type
	case kindFixed64:
		return protowire.Fixed64Type
	default:
		return protowire.BytesType
	}
}

var (
	// tables holds the results of tableOf.
	tables sync.Map // protoreflect.MessageDescriptor to *table
	// recent is a faster cache in front of tables, for generated messages. Its index is a hash of the address of their
	// Go type, which is much cheaper to get than their descriptor.
	recent [1 << recentBits]atomic.Pointer[typedTable]
)

const recentBits = 12

// typedTable describes a Go type.
type typedTable struct {
	// typ is that of an interfaceValue.
	typ   unsafe.Pointer
	table *table
	// accessors is the result of Accessors.
	accessors []Accessor
}

// typeOf returns the description of the type of m, or nil if it has no generated methods.
func typeOf(m proto.Message) *typedTable {
	typ := valueOf(m).typ
	// Fibonacci hashing. The low bits of an address say little, because types are aligned.
	cached := &recent[uint64(uintptr(typ))*0x9e3779b97f4a7c15>>(64-recentBits)]
	if t := cached.Load(); t != nil && t.typ == typ {
		return t
	}
	if _, ok := m.(wire.Message); !ok { // all dynamic messages have the same Go type
		return nil
	}
	t := &typedTable{typ: typ, table: tableOf(m.ProtoReflect().Descriptor()), accessors: bindAccessors(m)}
	cached.Store(t)
	return t
}

// tableFor is like tableOf for the type of m.
func tableFor(m proto.Message) *table {
	if t := typeOf(m); t != nil {
		return t.table
	}
	return tableOf(m.ProtoReflect().Descriptor())
}

// Schema returns a hash of the field numbers of a message type, and of the types within it.
func Schema(md protoreflect.MessageDescriptor) uint32 { return tableOf(md).schema }

func tableOf(md protoreflect.MessageDescriptor) *table {
	found, ok := tables.Load(md)
	if !ok {
		types := map[protoreflect.MessageDescriptor]*table{}
		t := newTable(md, types)
		for md := range types {
			t.reachesAny = t.reachesAny || md.FullName() == anyName
			for i := range md.Fields().Len() {
				t.schema += uint32(xxhash.Sum64String(fmt.Sprint(md.FullName(), " ", md.Fields().Get(i).Number())))
			}
		}
		found = t
		tables.Store(md, t)
	}
	return found.(*table)
}

// newTable builds the table of a type. seen holds the tables that have been started, since types can be recursive.
func newTable(md protoreflect.MessageDescriptor, seen map[protoreflect.MessageDescriptor]*table) *table {
	if t := seen[md]; t != nil {
		return t
	}
	t := &table{sparse: map[uint64]*field{}, mapEntry: md.IsMapEntry(), name: md.FullName()}
	seen[md] = t
	// The scanner does not check that required fields are present, so it cannot vouch for such a message.
	if md.RequiredNumbers().Len() > 0 {
		t.flags |= irregular
	}
	switch t.name {
	case anyName:
		t.flags |= hasAny | mayLackJSON
	case valueName, timestampName, durationName, fieldMaskName:
		t.flags |= mayLackJSON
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
		if IsJSNumber(fd) {
			f.jsNumber = fd.Kind()
			t.flags |= mayLackJSON
		}
		if f.tag < 0x80 {
			t.short[f.tag] = f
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
	f := newValue(fd.Kind())
	if fd.IsList() && f.kind >= kindVarint {
		if fd.IsPacked() {
			f = &field{kind: kindPacked, limit: math.MaxUint64}
		}
		f.element = newValue(fd.Kind())
	}
	f.tag, f.rank, f.again, f.name = protowire.EncodeTag(fd.Number(), f.kind.wire()), int32(fd.Number()), irregular, fd.Name()
	switch oneof := fd.ContainingOneof(); {
	case fd.IsMap():
		f.again = unordered
	case fd.IsList() && f.kind != kindPacked:
		f.again = 0
	case oneof != nil && !oneof.IsSynthetic(): // the runtime writes oneofs last
		f.rank = int32(protowire.MaxValidNumber) + 1 + int32(oneof.Index())
	default:
		f.omitZero = !fd.HasPresence() && !fd.ContainingMessage().IsMapEntry()
	}
	return f
}

// newValue returns the part of a field that its type determines.
func newValue(k protoreflect.Kind) *field {
	f := &field{kind: kindVarint, limit: math.MaxUint64}
	switch k {
	case protoreflect.StringKind:
		f.kind = kindString
	case protoreflect.BytesKind:
		f.kind = kindBytes
	case protoreflect.MessageKind:
		f.kind = kindMessage
	case protoreflect.BoolKind:
		f.limit = 1
	case protoreflect.Int32Kind, protoreflect.EnumKind: // a negative number is sign-extended to 64 bits
		f.bias, f.limit = 1<<31, math.MaxUint32
	case protoreflect.Uint32Kind, protoreflect.Sint32Kind:
		f.limit = math.MaxUint32
	case protoreflect.Fixed32Kind, protoreflect.Sfixed32Kind:
		f.kind = kindFixed32
	case protoreflect.FloatKind:
		f.kind, f.negativeZero = kindFixed32, 1<<31
	case protoreflect.Fixed64Kind, protoreflect.Sfixed64Kind:
		f.kind = kindFixed64
	case protoreflect.DoubleKind:
		f.kind, f.negativeZero = kindFixed64, 1<<63
	default:
	}
	return f
}
