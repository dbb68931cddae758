// Package protowalk searches protobuf messages and their types.
package protowalk

import "google.golang.org/protobuf/reflect/protoreflect"

// HasField reports whether match is true for a field of m, or of a message type that m can contain at any depth. It
// visits each type once, so m may be recursive. If m is nil, the result is false.
func HasField(m protoreflect.MessageDescriptor, match func(protoreflect.FieldDescriptor) bool) bool {
	seen := map[protoreflect.FullName]bool{}
	var search func(protoreflect.MessageDescriptor) bool
	search = func(m protoreflect.MessageDescriptor) bool {
		if m == nil || seen[m.FullName()] {
			return false
		}
		seen[m.FullName()] = true
		for i := range m.Fields().Len() {
			if fd := m.Fields().Get(i); match(fd) || search(fd.Message()) {
				return true
			}
		}
		return false
	}
	return search(m)
}

// IsAny reports whether the type of a field is google.protobuf.Any.
func IsAny(fd protoreflect.FieldDescriptor) bool {
	return fd.Message() != nil && fd.Message().FullName() == "google.protobuf.Any"
}
