package codec

import (
	"reflect"
	"strconv"
	"strings"
	"unsafe"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// An Accessor reads one field of messages, with the results of protoreflect. It goes straight to the field of a generated
// struct if that has one of the types that most columns have, and uses reflection for all others. It is immutable.
type Accessor struct {
	Field protoreflect.FieldDescriptor

	// typ is that of an interfaceValue. The fields below apply only to messages of that type, which may be none.
	typ    unsafe.Pointer
	offset uintptr
	holds  holding
	// optional is set if the struct has a pointer to the value.
	optional bool
}

// holding is the Go type of a field's value.
type holding uint8

const (
	holdsOther holding = iota
	holdsString
	holdsInt32
	holdsInt64
	holdsEnum
	holdsBool
	holdsTimestamp
)

// AccessorOf returns the Accessor of a field. It is slow, so keep the result.
func AccessorOf(fd protoreflect.FieldDescriptor) Accessor {
	if mt, err := protoregistry.GlobalTypes.FindMessageByName(fd.ContainingMessage().FullName()); err == nil {
		if a := boundTo(mt.Zero().Interface(), fd); a != nil {
			return *a
		}
	}
	return Accessor{Field: fd}
}

// Accessors returns the Accessors of all fields of m, in the order of its descriptor. The caller must not modify them.
func Accessors(m proto.Message) []Accessor {
	if t := typeOf(m); t != nil {
		return t.accessors
	}
	return unboundAccessors(m.ProtoReflect().Descriptor())
}

// boundTo returns the Accessor of a field of m, or nil if m has no generated methods, or has another descriptor.
func boundTo(m proto.Message, fd protoreflect.FieldDescriptor) *Accessor {
	t, index := typeOf(m), fd.Index()
	if t == nil || index >= len(t.accessors) || t.accessors[index].Field != fd {
		return nil
	}
	return &t.accessors[index]
}

// Get is Accessor.Get for a caller that has no Accessor.
func Get(m proto.Message, fd protoreflect.FieldDescriptor) (_ protoreflect.Value, has bool) {
	if a := boundTo(m, fd); a != nil {
		return a.Get(m)
	}
	return (&Accessor{Field: fd}).Get(m)
}

// CopyField is Accessor.Copy for a caller that has no Accessor.
func CopyField(dst, src proto.Message, fd protoreflect.FieldDescriptor) {
	if a := boundTo(dst, fd); a != nil {
		a.Copy(dst, src)
		return
	}
	(&Accessor{Field: fd}).Copy(dst, src)
}

// in returns the address of the field in m, or nil if that takes reflection.
func (a *Accessor) in(m proto.Message) unsafe.Pointer {
	v := valueOf(m)
	if v.typ != a.typ || v.pointer == nil {
		return nil
	}
	return unsafe.Add(v.pointer, a.offset)
}

// load returns the value of the field at p.
func load[T comparable](p unsafe.Pointer, optional bool) (value T, has bool) {
	if !optional {
		return *(*T)(p), *(*T)(p) != value
	}
	if set := *(**T)(p); set != nil {
		return *set, true
	}
	return value, false
}

// Get returns the results of Get and Has of m.ProtoReflect().
func (a *Accessor) Get(m proto.Message) (_ protoreflect.Value, has bool) {
	p := a.in(m)
	if p == nil {
		r := m.ProtoReflect()
		return r.Get(a.Field), r.Has(a.Field)
	}
	switch a.holds {
	case holdsString:
		v, has := load[string](p, a.optional)
		return protoreflect.ValueOfString(v), has
	case holdsInt32:
		v, has := load[int32](p, a.optional)
		return protoreflect.ValueOfInt32(v), has
	case holdsInt64:
		v, has := load[int64](p, a.optional)
		return protoreflect.ValueOfInt64(v), has
	case holdsEnum:
		v, has := load[protoreflect.EnumNumber](p, a.optional)
		return protoreflect.ValueOfEnum(v), has
	case holdsBool:
		v, has := load[bool](p, a.optional)
		return protoreflect.ValueOfBool(v), has
	default:
		v := *(**timestamppb.Timestamp)(p)
		return protoreflect.ValueOfMessage(v.ProtoReflect()), v != nil
	}
}

// Text is a faster Get for a string field.
func (a *Accessor) Text(m proto.Message) (_ string, has bool) {
	if p := a.in(m); p != nil && a.holds == holdsString {
		return load[string](p, a.optional)
	}
	v, has := a.Get(m)
	return v.String(), has
}

// PeekText is a Text that the compiler can inline. It returns "" where Text would need reflection.
func (a *Accessor) PeekText(m proto.Message) string {
	p := a.in(m)
	if p != nil && a.optional {
		p = *(*unsafe.Pointer)(p)
	}
	if p == nil || a.holds != holdsString {
		return ""
	}
	return *(*string)(p)
}

// PeekTimestamp is like PeekText for a google.protobuf.Timestamp, and returns nil instead of "".
func (a *Accessor) PeekTimestamp(m proto.Message) *timestamppb.Timestamp {
	if p := a.in(m); p != nil && a.holds == holdsTimestamp {
		return *(**timestamppb.Timestamp)(p)
	}
	return nil
}

// Copy gives the field of dst the value that it has in src, or clears it if src lacks it. The copy is shallow.
func (a *Accessor) Copy(dst, src proto.Message) {
	to, from := a.in(dst), a.in(src)
	switch {
	case to == nil || from == nil || a.optional:
		if v, has := a.Get(src); has {
			dst.ProtoReflect().Set(a.Field, v)
		} else {
			dst.ProtoReflect().Clear(a.Field)
		}
	case a.holds == holdsString:
		*(*string)(to) = *(*string)(from)
	case a.holds == holdsInt64:
		*(*int64)(to) = *(*int64)(from)
	case a.holds == holdsBool:
		*(*bool)(to) = *(*bool)(from)
	default:
		*(*int32)(to) = *(*int32)(from)
	}
}

func unboundAccessors(md protoreflect.MessageDescriptor) []Accessor {
	all := make([]Accessor, md.Fields().Len())
	for i := range all {
		all[i].Field = md.Fields().Get(i)
	}
	return all
}

// bindAccessors returns the Accessors for the Go type of m.
func bindAccessors(m proto.Message) []Accessor {
	r := m.ProtoReflect()
	all := unboundAccessors(r.Descriptor())
	if reflect.TypeOf(m) != reflect.TypeOf(r.Interface()) { // m only embeds a message
		return all
	}
	for f := range reflect.TypeOf(m).Elem().Fields() {
		// A tag starts with the wire type and the number, such as "varint,1,opt". A oneof has none.
		_, rest, _ := strings.Cut(f.Tag.Get("protobuf"), ",")
		digits, _, _ := strings.Cut(rest, ",")
		number, err := strconv.Atoi(digits)
		if err != nil || !f.IsExported() { // the opaque API keeps a field's presence elsewhere
			continue
		}
		fd := r.Descriptor().Fields().ByNumber(protoreflect.FieldNumber(number))
		if holds := holdingOf(fd, f.Type); holds != holdsOther {
			all[fd.Index()] = Accessor{
				Field: fd, typ: valueOf(m).typ, offset: f.Offset, holds: holds, optional: f.Type.Kind() == reflect.Pointer,
			}
		}
	}
	return all
}

// holdingOf returns what a struct field of type t holds.
func holdingOf(fd protoreflect.FieldDescriptor, t reflect.Type) holding {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	switch {
	case fd.HasDefault(), fd.IsList(), fd.IsMap():
	case fd.Kind() == protoreflect.EnumKind && fd.Default().Enum() == 0: // a closed enum may begin with another number
		return holdsEnum
	case t == reflect.TypeFor[string]():
		return holdsString
	case t == reflect.TypeFor[int32]():
		return holdsInt32
	case t == reflect.TypeFor[int64]():
		return holdsInt64
	case t == reflect.TypeFor[bool]():
		return holdsBool
	case t == reflect.TypeFor[timestamppb.Timestamp]():
		return holdsTimestamp
	}
	return holdsOther
}
