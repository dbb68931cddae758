package protowalk

import (
	"sync"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// nestedFields caches the message-typed fields of each message type.
var nestedFields sync.Map // protoreflect.MessageDescriptor to []protoreflect.FieldDescriptor

func nestedOf(d protoreflect.MessageDescriptor) []protoreflect.FieldDescriptor {
	if known, ok := nestedFields.Load(d); ok {
		return known.([]protoreflect.FieldDescriptor)
	}
	var fields []protoreflect.FieldDescriptor
	for i := range d.Fields().Len() {
		fd := d.Fields().Get(i)
		if fd.IsMap() && fd.MapValue().Message() != nil || !fd.IsMap() && fd.Message() != nil {
			fields = append(fields, fd)
		}
	}
	nestedFields.Store(d, fields)
	return fields
}

// EachMessage calls visit for m and every message nested in it. It stops and returns false as soon
// as visit does.
func EachMessage(m protoreflect.Message, visit func(protoreflect.Message) bool) bool {
	if !visit(m) {
		return false
	}
	for _, fd := range nestedOf(m.Descriptor()) {
		if !m.Has(fd) {
			continue
		}
		more := true
		switch v := m.Get(fd); {
		case fd.IsList():
			for i := 0; i < v.List().Len() && more; i++ {
				more = EachMessage(v.List().Get(i).Message(), visit)
			}
		case fd.IsMap():
			v.Map().Range(func(_ protoreflect.MapKey, value protoreflect.Value) bool {
				more = EachMessage(value.Message(), visit)
				return more
			})
		default:
			more = EachMessage(v.Message(), visit)
		}
		if !more {
			return false
		}
	}
	return true
}
