package codec

import (
	"reflect"
	"strconv"
	"strings"
	"unsafe"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Get returns the results of Get and Has of m.ProtoReflect(). It is faster for the types that most columns have.
func Get(m proto.Message, fd protoreflect.FieldDescriptor) (_ protoreflect.Value, has bool) {
	t, base, index := typeOf(m), valueOf(m).pointer, fd.Index()
	if t == nil || base == nil || index >= len(t.scalars) || t.scalars[index].fd != fd {
		r := m.ProtoReflect()
		return r.Get(fd), r.Has(fd)
	}
	f := &t.scalars[index]
	p := unsafe.Add(base, f.offset)
	if f.optional {
		p = *(*unsafe.Pointer)(p)
	}
	switch {
	case p == nil:
		return fd.Default(), false
	case f.kind == reflect.String:
		v := *(*string)(p)
		return protoreflect.ValueOfString(v), f.optional || v != ""
	case f.kind == reflect.Int32:
		v := *(*int32)(p)
		return protoreflect.ValueOfInt32(v), f.optional || v != 0
	default:
		v := *(*int64)(p)
		return protoreflect.ValueOfInt64(v), f.optional || v != 0
	}
}

// scalar locates an exported field of a generated struct that holds a string, an int32 or an int64.
type scalar struct {
	fd     protoreflect.FieldDescriptor
	offset uintptr
	kind   reflect.Kind
	// optional is set if the field is a pointer to the value.
	optional bool
}

// scalarsOf returns the scalars of m by the index of their descriptors. The entries of other fields are zero.
func scalarsOf(m proto.Message) []scalar {
	r := m.ProtoReflect()
	if reflect.TypeOf(m) != reflect.TypeOf(r.Interface()) { // m only embeds a message
		return nil
	}
	fields := r.Descriptor().Fields()
	scalars := make([]scalar, fields.Len())
	for f := range reflect.TypeOf(m).Elem().Fields() {
		// A tag starts with the wire type and the number, such as "varint,1,opt". A oneof has none.
		_, rest, _ := strings.Cut(f.Tag.Get("protobuf"), ",")
		digits, _, _ := strings.Cut(rest, ",")
		number, err := strconv.Atoi(digits)
		if err != nil {
			continue
		}
		value, optional := f.Type, f.Type.Kind() == reflect.Pointer
		if optional {
			value = value.Elem()
		}
		switch value {
		case reflect.TypeFor[string](), reflect.TypeFor[int32](), reflect.TypeFor[int64]():
			fd := fields.ByNumber(protoreflect.FieldNumber(number))
			scalars[fd.Index()] = scalar{fd: fd, offset: f.Offset, kind: value.Kind(), optional: optional}
		}
	}
	return scalars
}
