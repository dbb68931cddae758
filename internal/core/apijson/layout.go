package apijson

import (
	"encoding/json"
	"sync"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
)

// layout holds what the encoder and the decoder need to know about a message type. It is immutable.
type layout struct {
	descriptor protoreflect.MessageDescriptor
	name       protoreflect.FullName
	// members lists the fields in the order of their declarations.
	members                   []member
	isWellKnown, isExtendable bool
	// hasNumbers is true if the type, or one within it, has a JS_NUMBER.
	hasNumbers bool
	// byName has the members that the decoder can translate, under each of their names. It is nil if that cannot translate the type.
	byName map[string]*member
}

// member describes a field. Asking its descriptor for each value would take as long as writing the value.
type member struct {
	field  protoreflect.FieldDescriptor
	name   protoreflect.FullName
	number protoreflect.FieldNumber
	// bit stands for the field among those of its message. The fields of a oneof share one, since they exclude each other.
	bit uint64
	// key is the JSON name in quotes, followed by a colon.
	key                        string
	isList, isMap, hasPresence bool
	// kind, enum and isNumber describe the field's values, also if it is a map.
	kind     protoreflect.Kind
	enum     protoreflect.EnumDescriptor
	isNumber bool
	// inner returns the layout of those values if they are messages. It is lazy, because a type can contain itself.
	inner func() *layout
}

func newMember(fd protoreflect.FieldDescriptor, name string) member {
	key, _ := json.Marshal(name) // cannot fail for a string
	values := fd
	if fd.IsMap() {
		values = fd.MapValue()
	}
	return member{
		field: fd, name: fd.FullName(), number: fd.Number(), bit: bitOf(fd), key: string(key) + ":",
		isList: fd.IsList(), isMap: fd.IsMap(), hasPresence: fd.HasPresence(),
		kind: values.Kind(), enum: values.Enum(), isNumber: codec.IsJSNumber(values),
		inner: sync.OnceValue(func() *layout { return layoutOf(values.Message()) }),
	}
}

// layouts caches the results of layoutOf.
var layouts sync.Map // protoreflect.MessageDescriptor to *layout

func layoutOf(md protoreflect.MessageDescriptor) *layout {
	if known, ok := layouts.Load(md); ok {
		return known.(*layout)
	}
	l := &layout{
		descriptor: md, name: md.FullName(), isWellKnown: md.ParentFile().Package() == wellKnown,
		isExtendable: md.ExtensionRanges().Len() > 0, hasNumbers: protowalk.HasField(md, codec.IsJSNumber),
	}
	for i := range md.Fields().Len() {
		fd := md.Fields().Get(i)
		l.members = append(l.members, newMember(fd, Name(fd)))
	}
	l.byName = plainNames(l)
	layouts.Store(md, l)
	return l
}
