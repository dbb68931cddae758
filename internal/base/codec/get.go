package codec

import (
	"unsafe"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Get returns the results of Get and Has of m.ProtoReflect(). It is faster for the types that most columns have.
func Get(m proto.Message, fd protoreflect.FieldDescriptor) (_ protoreflect.Value, has bool) {
	t, base := typeOf(m), valueOf(m).pointer
	if t == nil || t.layout == nil || base == nil {
		return getSlowly(m, fd)
	}
	f := t.layout.member(fd.Number())
	if f == nil || f.fd != fd {
		return getSlowly(m, fd)
	}
	p := unsafe.Add(base, f.offset)
	optional := f.shape == shapeOptionalText || f.shape == shapeOptionalNumber
	if optional {
		p = *(*unsafe.Pointer)(p)
	}
	switch {
	case p == nil || !optional && f.shape != shapeDirect:
	case f.kind == protoreflect.StringKind:
		v := *(*string)(p)
		return protoreflect.ValueOfString(v), optional || v != ""
	case f.kind == protoreflect.Int32Kind:
		v := *(*int32)(p)
		return protoreflect.ValueOfInt32(v), optional || v != 0
	case f.kind == protoreflect.Int64Kind:
		v := *(*int64)(p)
		return protoreflect.ValueOfInt64(v), optional || v != 0
	}
	return getSlowly(m, fd)
}

func getSlowly(m proto.Message, fd protoreflect.FieldDescriptor) (_ protoreflect.Value, has bool) {
	r := m.ProtoReflect()
	return r.Get(fd), r.Has(fd)
}
