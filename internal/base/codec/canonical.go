package codec

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
)

const (
	anyName = "google.protobuf.Any"
	// maxAnyDepth is the number of nested Any messages that Canonical unpacks. Each level copies its bytes, and a
	// client chooses the depth.
	maxAnyDepth = 4
)

// Canonical returns bytes to hash or compare, which depend only on the value of a message. raw is a result of Append or
// Sanitize, and is returned as it is unless it contains an Any. An Any holds the bytes that its sender happened to
// produce, so Canonical encodes them again, provided that the program has their type.
func Canonical(mt protoreflect.MessageType, raw []byte) []byte {
	if t := tableOf(mt.Descriptor()); !t.reachesAny || t.scan(raw).flags&hasAny == 0 {
		return raw
	}
	return repack(mt, raw, maxAnyDepth)
}

// repack encodes a message again, with the Any messages in it down to the given depth. It returns raw if that fails.
func repack(mt protoreflect.MessageType, raw []byte, depth int) []byte {
	m := mt.New()
	if proto.Unmarshal(raw, m.Interface()) != nil {
		return raw
	}
	protowalk.EachMessage(m, func(packed protoreflect.Message) bool {
		if packed.Descriptor().FullName() != anyName || depth == 0 {
			return true
		}
		url, value := packed.Descriptor().Fields().ByName("type_url"), packed.Descriptor().Fields().ByName("value")
		if inner, err := protoregistry.GlobalTypes.FindMessageByURL(packed.Get(url).String()); err == nil {
			packed.Set(value, protoreflect.ValueOfBytes(repack(inner, packed.Get(value).Bytes(), depth-1)))
		}
		return true
	})
	if again, err := Append(nil, m.Interface()); err == nil {
		return again
	}
	return raw
}
