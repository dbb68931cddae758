package testkit

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
)

// AllBut returns the value of Visibility.shows that lists every field of m except the hidden ones.
func AllBut(m proto.Message, hidden ...string) *string {
	var names []string
	fields := m.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		if name := string(fields.Get(i).Name()); !slices.Contains(hidden, name) {
			names = append(names, name)
		}
	}
	return new(strings.Join(names, ", "))
}
