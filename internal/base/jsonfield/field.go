// Package jsonfield maps JSON members to protobuf fields, and detects JSON numbers that would lose
// precision when decoded.
package jsonfield

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// Of returns the field with the given JSON name or proto name, or nil.
func Of(md protoreflect.MessageDescriptor, name string) protoreflect.FieldDescriptor {
	if fd := md.Fields().ByJSONName(name); fd != nil {
		return fd
	}
	return md.Fields().ByTextName(name)
}

// Elements returns the elements of a list, the values of a map, or a singular value by itself,
// together with the field descriptor that applies to them.
func Elements(fd protoreflect.FieldDescriptor, value any) (protoreflect.FieldDescriptor, []any) {
	switch {
	case fd.IsMap():
		entries, _ := value.(map[string]any)
		return fd.MapValue(), slices.Collect(maps.Values(entries))
	case fd.IsList():
		values, _ := value.([]any)
		return fd, values
	}
	return fd, []any{value}
}
