package httprule

import (
	"slices"

	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
)

// IsReadOnly reports whether a method is marked NO_SIDE_EFFECTS or has only GET bindings. Clients
// retry such a method without an idempotency key, so clients and the server must use the same
// definition.
func IsReadOnly(m protoreflect.MethodDescriptor) bool {
	options, _ := m.Options().(*descriptorpb.MethodOptions)
	if options.GetIdempotencyLevel() == descriptorpb.MethodOptions_NO_SIDE_EFFECTS {
		return true
	}
	notGet := func(binding *annotations.HttpRule) bool {
		_, get := binding.GetPattern().(*annotations.HttpRule_Get)
		return !get
	}
	rule, _ := proto.GetExtension(m.Options(), annotations.E_Http).(*annotations.HttpRule)
	return !notGet(rule) && !slices.ContainsFunc(rule.GetAdditionalBindings(), notGet)
}
