package codec

import (
	"reflect"
	"strconv"
	"strings"
	"sync"
	"unsafe"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// layout says where a Go struct keeps the fields of a message or of a map entry. It is immutable.
type layout struct {
	goType reflect.Type
	size   uintptr
	// foreign is set if only the runtime can fill the struct. The other fields are then empty.
	foreign bool
	short   [256]*member // by tag, for tags of one byte
	dense   []*member    // by number, below maxDense
	sparse  map[protowire.Number]*member
	// unknown is the offset of the unknown fields. A map entry has none.
	unknown  uintptr
	mapEntry bool
}

func (l *layout) member(number protowire.Number) *member {
	if int(number) < len(l.dense) {
		return l.dense[number]
	}
	return l.sparse[number]
}

// member is a field of a layout.
type member struct {
	offset uintptr
	shape  shape
	kind   protoreflect.Kind
	// wire is the wire type of one value, and tag includes it.
	wire protowire.Type
	tag  uint64
	// fixed is set unless a value starts with a varint. moreText is set if the message may have another string after it.
	fixed, moreText bool
	// integerBytes is the size of a field that simply holds its varint, and otherwise 0.
	integerBytes uint8
	// later counts the optional fields of its shape, from this one to the end of the message.
	later int
	// nested is the layout of a message, or of a map's entries.
	nested *layout
	// goType is the type of a map, the struct that wraps a member of a oneof, or an array of a list's sharedMessages.
	goType reflect.Type
	// choice is the interfaceValue.typ of a oneof that points to that struct.
	choice unsafe.Pointer
	fd     protoreflect.FieldDescriptor
}

var integerBytes = map[protoreflect.Kind]uint8{
	protoreflect.Int32Kind: 4, protoreflect.Uint32Kind: 4, protoreflect.EnumKind: 4,
	protoreflect.Int64Kind: 8, protoreflect.Uint64Kind: 8,
}

// shape is the way in which a struct holds the values of a field.
type shape uint8

const (
	shapeDirect shape = iota
	shapeOptionalText
	shapeOptionalNumber
	shapeOneof
	shapeList
	shapeMap
)

// interfaceValue is the representation of an interface value. typ identifies its dynamic type, and pointer is the value
// if that is a pointer.
type interfaceValue struct{ typ, pointer unsafe.Pointer }

// valueOf takes a tenth of the time that package reflect would.
func valueOf(m proto.Message) interfaceValue { return *(*interfaceValue)(unsafe.Pointer(&m)) }

// allocate is reflect.New(t).UnsafePointer() without the search for the pointer's type, which doubles the cost.
func allocate(t reflect.Type) unsafe.Pointer {
	return unsafeNew((*interfaceValue)(unsafe.Pointer(&t)).pointer)
}

// Go keeps this function available under this name and signature; see go.dev/issue/67401.
//
//go:linkname unsafeNew reflect.unsafe_New
func unsafeNew(typ unsafe.Pointer) unsafe.Pointer

// layouts holds the results of layoutOf.
var layouts sync.Map // reflect.Type to *layout

// layoutOf returns the layout of the struct to which a message points.
func layoutOf(m proto.Message) *layout {
	t := reflect.TypeOf(m)
	found, ok := layouts.Load(t)
	if !ok {
		found = &layout{foreign: true}
		if t == reflect.TypeOf(m.ProtoReflect().Interface()) { // otherwise m only embeds a message
			found = layoutBuilder{}.message(t.Elem())
		}
		layouts.Store(t, found)
	}
	return found.(*layout)
}

// layoutBuilder holds the layouts that have been started, since types can be recursive.
type layoutBuilder map[reflect.Type]*layout

func (b layoutBuilder) message(t reflect.Type) *layout {
	if l := b[t]; l != nil {
		return l
	}
	l := &layout{goType: t, size: t.Size()}
	b[t] = l
	md := reflect.New(t).Interface().(proto.Message).ProtoReflect().Descriptor()
	fields, open := goFields(t, md)
	unknown, _ := t.FieldByName("unknownFields")
	// Other syntaxes have groups, extensions and required fields.
	if md.Syntax() != protoreflect.Proto3 || !open || unknown.Type != reflect.TypeFor[[]byte]() {
		l.foreign = true
		return l
	}
	l.unknown = unknown.Offset
	b.addMembers(l, md, fields)
	return l
}

// goFields returns the struct field for each field of a message. It reports false if one is hidden, as with the opaque
// API, or is of a message type that lacks the current API.
func goFields(t reflect.Type, md protoreflect.MessageDescriptor) ([]reflect.StructField, bool) {
	byName := map[string]reflect.StructField{} // by a oneof's name, or by a field's number
	for f := range t.Fields() {
		if options := strings.Split(f.Tag.Get("protobuf"), ","); len(options) > 1 {
			byName[options[1]] = f
		} else if name := f.Tag.Get("protobuf_oneof"); name != "" {
			byName[name] = f
		}
	}
	fields := make([]reflect.StructField, md.Fields().Len())
	for i := range fields {
		fd := md.Fields().Get(i)
		name := strconv.Itoa(int(fd.Number()))
		if isChoice(fd) {
			name = string(fd.ContainingOneof().Name())
		}
		f, found := byName[name]
		if !found || !f.IsExported() || !hasCurrentAPI(t, fd) {
			return nil, false
		}
		fields[i] = f
	}
	return fields, true
}

// hasCurrentAPI reports false if the values of a field are messages that the runtime has to wrap, because the generator
// from before 2020 wrote them.
func hasCurrentAPI(t reflect.Type, fd protoreflect.FieldDescriptor) bool {
	if fd.Message() == nil || fd.IsMap() && fd.MapValue().Message() == nil {
		return true
	}
	v := reflect.New(t).Interface().(proto.Message).ProtoReflect().NewField(fd)
	if fd.IsMap() {
		v = v.Map().NewValue()
	} else if fd.IsList() {
		v = v.List().NewElement()
	}
	_, generated := reflect.TypeOf(v.Message().Interface()).Elem().FieldByName("unknownFields")
	return generated
}

func isChoice(fd protoreflect.FieldDescriptor) bool {
	return fd.ContainingOneof() != nil && !fd.ContainingOneof().IsSynthetic()
}

func (b layoutBuilder) addMembers(l *layout, md protoreflect.MessageDescriptor, fields []reflect.StructField) {
	l.sparse = map[protowire.Number]*member{}
	var texts, numbers int
	var moreText bool
	for i := len(fields) - 1; i >= 0; i-- {
		fd := md.Fields().Get(i)
		f := b.member(l.goType, fd, fields[i])
		switch f.shape {
		case shapeOptionalText:
			texts++
			f.later = texts
		case shapeOptionalNumber:
			numbers++
			f.later = numbers
		case shapeDirect:
			f.integerBytes = integerBytes[f.kind]
		default:
		}
		f.moreText = moreText || f.shape == shapeList
		moreText = moreText || f.kind == protoreflect.StringKind
		if f.tag < 0x80 {
			l.short[f.tag] = f
		}
		if n := int(fd.Number()); n < maxDense {
			l.dense = append(l.dense, make([]*member, max(n+1-len(l.dense), 0))...)
			l.dense[n] = f
		} else {
			l.sparse[fd.Number()] = f
		}
	}
}

func (b layoutBuilder) member(parent reflect.Type, fd protoreflect.FieldDescriptor, in reflect.StructField) *member {
	f := &member{offset: in.Offset, kind: fd.Kind(), wire: newValue(fd.Kind()).kind.wire(), fd: fd}
	f.tag = protowire.EncodeTag(fd.Number(), f.wire)
	f.fixed = f.wire == protowire.Fixed32Type || f.wire == protowire.Fixed64Type
	value := in.Type // the type of one value
	switch {
	case fd.IsMap():
		f.shape, f.goType, f.nested = shapeMap, in.Type, b.entry(fd.Message(), in.Type)
		return f
	case fd.IsList():
		f.shape, value = shapeList, in.Type.Elem()
	case isChoice(fd):
		// Only the runtime knows the wrapper's type, so let it make one.
		example := reflect.New(parent)
		r := example.Interface().(proto.Message).ProtoReflect()
		r.Set(fd, r.NewField(fd))
		oneof := example.Elem().FieldByIndex(in.Index)
		f.shape, f.goType = shapeOneof, oneof.Elem().Type().Elem()
		f.choice = (*interfaceValue)(oneof.Addr().UnsafePointer()).typ
		value = f.goType.Field(0).Type
	case fd.Kind() == protoreflect.StringKind && in.Type.Kind() == reflect.Pointer:
		f.shape = shapeOptionalText
	case fd.Message() == nil && in.Type.Kind() == reflect.Pointer:
		f.shape = shapeOptionalNumber
	}
	if fd.Message() != nil {
		f.nested = b.message(value.Elem())
		if fd.IsList() {
			f.goType = reflect.ArrayOf(sharedMessages, value.Elem())
		}
	}
	return f
}

// entry returns the layout of a struct that holds one key and one value of a map.
func (b layoutBuilder) entry(md protoreflect.MessageDescriptor, mapType reflect.Type) *layout {
	t := reflect.StructOf([]reflect.StructField{{Name: "Key", Type: mapType.Key()}, {Name: "Value", Type: mapType.Elem()}})
	l := &layout{goType: t, mapEntry: true}
	b.addMembers(l, md, []reflect.StructField{t.Field(0), t.Field(1)})
	return l
}
