package wire

import "google.golang.org/protobuf/proto"

// Equal is EqualWire for a message that may lack generated methods.
func Equal[M proto.Message](a, b M) bool {
	if generated, ok := proto.Message(a).(Message); ok {
		return generated.EqualWire(b)
	}
	return proto.Equal(a, b)
}

// SameOptional reports whether two optional fields are both absent, or have the same value.
func SameOptional[T comparable](a, b *T) bool {
	return a == b || a != nil && b != nil && *a == *b
}
