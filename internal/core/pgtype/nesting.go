package pgtype

import (
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// maxNesting limits the levels of messages in a field. Protobuf encodes any depth but refuses to decode some, and
// converting an Any within an Any to JSON takes memory for the whole value at every level.
const maxNesting = 100

// nestingFields returns the fields of a message whose types allow any depth.
func nestingFields(desc protoreflect.MessageDescriptor) (fields []protoreflect.FieldDescriptor) {
	unbounded := func(fd protoreflect.FieldDescriptor) bool { // an Any, or a field that contains itself
		return protowalk.IsAny(fd) || protowalk.HasField(fd.Message(), func(inner protoreflect.FieldDescriptor) bool {
			return inner.FullName() == fd.FullName()
		})
	}
	for i := range desc.Fields().Len() {
		if fd := desc.Fields().Get(i); unbounded(fd) || protowalk.HasField(fd.Message(), unbounded) {
			fields = append(fields, fd)
		}
	}
	return fields
}

// checkNesting returns an error if one of the given fields exceeds maxNesting.
func checkNesting(r protoreflect.Message, fields []protoreflect.FieldDescriptor) error {
	i := slices.IndexFunc(fields, func(fd protoreflect.FieldDescriptor) bool {
		return r.Has(fd) && !fieldWithin(fd, r.Get(fd), maxNesting)
	})
	if i < 0 {
		return nil
	}
	name := string(fields[i].Name())
	return txn.Errorf(errcode.InvalidArgument, "field %s is nested too deeply; at most %d levels of messages are allowed",
		name, maxNesting).
		With(errdetail.Field, name)
}

// fieldWithin reports whether the value of a field has at most the given number of levels.
func fieldWithin(fd protoreflect.FieldDescriptor, v protoreflect.Value, levels int) bool {
	within := true
	switch {
	case fd.Message() == nil, fd.IsMap() && fd.MapValue().Message() == nil:
	case fd.IsMap():
		v.Map().Range(func(_ protoreflect.MapKey, item protoreflect.Value) bool {
			within = messageWithin(item.Message(), levels)
			return within
		})
	case fd.IsList():
		for i := 0; i < v.List().Len() && within; i++ {
			within = messageWithin(v.List().Get(i).Message(), levels)
		}
	default:
		within = messageWithin(v.Message(), levels)
	}
	return within
}

func messageWithin(m protoreflect.Message, levels int) bool {
	if levels == 0 {
		return false
	}
	if packed, isAny := m.Interface().(*anypb.Any); isAny {
		content, err := packed.UnmarshalNew()
		return err != nil || messageWithin(content.ProtoReflect(), levels-1) // what cannot be unpacked is stored as bytes
	}
	within := true
	m.Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		within = fieldWithin(fd, v, levels-1)
		return within
	})
	return within
}
