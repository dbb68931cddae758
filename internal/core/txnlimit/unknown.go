package txnlimit

import (
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// UnknownField returns the message type and number of the first unknown field in m, at any depth,
// or nil if there is none. Such a field was written by a newer program. Reserved numbers are
// ignored, because those fields were removed deliberately. UnknownField is safe for concurrent use.
func UnknownField(m proto.Message) (in protoreflect.MessageDescriptor, number protowire.Number) {
	protowalk.EachMessage(m.ProtoReflect(), func(m protoreflect.Message) bool {
		for rest := m.GetUnknown(); len(rest) > 0; {
			n, _, size := protowire.ConsumeField(rest)
			if size < 0 {
				break
			}
			if !m.Descriptor().ReservedRanges().Has(n) {
				in, number = m.Descriptor(), n
				return false
			}
			rest = rest[size:]
		}
		return true
	})
	return in, number
}

// ForPayload returns m as a call passes it on: without unknown fields, unless it is an instance of a Concern. The unknown
// fields of an instance come from a newer program, so a command must keep them or fail.
func ForPayload(m proto.Message) proto.Message {
	if proto.HasExtension(m.ProtoReflect().Descriptor().Options(), rkcyv1.E_Concern) {
		return m
	}
	return WithoutUnknown(m)
}

// WithoutUnknown returns a copy of m without unknown fields, including reserved ones. If m has
// none, it returns m itself.
func WithoutUnknown(m proto.Message) proto.Message {
	if protowalk.EachMessage(m.ProtoReflect(), func(m protoreflect.Message) bool { return len(m.GetUnknown()) == 0 }) {
		return m
	}
	m = proto.Clone(m)
	protowalk.EachMessage(m.ProtoReflect(), func(m protoreflect.Message) bool {
		if len(m.GetUnknown()) > 0 {
			m.SetUnknown(nil)
		}
		return true
	})
	return m
}
