package txnlimit

import (
	"sync"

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

// Canonical returns a message with the value of m, whose deterministic encoding depends only on that value. An Any
// holds the bytes that its sender happened to produce, with map entries in random order, so Canonical encodes them
// again. It leaves an Any unchanged if the program lacks its type. The result may be m itself, which is not modified.
func Canonical(m proto.Message) proto.Message {
	if !mayContainAny(m.ProtoReflect().Descriptor()) {
		return m
	}
	m = proto.Clone(m)
	repack(m.ProtoReflect(), maxAnyDepth)
	return m
}

func repack(m protoreflect.Message, depth int) {
	protowalk.EachMessage(m, func(packed protoreflect.Message) bool {
		if packed.Descriptor().FullName() != anyName || depth == 0 {
			return true
		}
		url, value := packed.Descriptor().Fields().ByName("type_url"), packed.Descriptor().Fields().ByName("value")
		known, err := protoregistry.GlobalTypes.FindMessageByURL(packed.Get(url).String())
		if err != nil {
			return true
		}
		inner := known.New()
		if proto.Unmarshal(packed.Get(value).Bytes(), inner.Interface()) != nil {
			return true
		}
		repack(inner, depth-1)
		if raw, err := (proto.MarshalOptions{Deterministic: true}).Marshal(inner.Interface()); err == nil {
			packed.Set(value, protoreflect.ValueOfBytes(raw))
		}
		return true
	})
}

// anyTypes caches the results of mayContainAny.
var anyTypes sync.Map // protoreflect.MessageDescriptor to bool

func mayContainAny(d protoreflect.MessageDescriptor) bool {
	known, ok := anyTypes.Load(d)
	if !ok {
		known = d.FullName() == anyName || protowalk.HasField(d, protowalk.IsAny)
		anyTypes.Store(d, known)
	}
	return known.(bool) //nolint:forcetypeassert // the map holds no other type
}
