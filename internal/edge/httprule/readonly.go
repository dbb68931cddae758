package httprule

import (
	"slices"
	"strings"
	"sync"

	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// IsReadOnly reports whether a method is safe, or only runs a read-only function or the built-in read. Clients
// retry such a method without an idempotency key, so clients and the server must use the same
// definition.
func IsReadOnly(m protoreflect.MethodDescriptor) bool {
	function, _ := proto.GetExtension(m.Options(), rkcyv1.E_Function).(*rkcyv1.FunctionOptions)
	crud, _ := proto.GetExtension(m.Options(), rkcyv1.E_Crud).(rkcyv1.Crud)
	return function.GetReadOnly() || crud == rkcyv1.Crud_READ || IsSafe(m)
}

// IsSafe reports whether a method is safe in the sense of HTTP: it is marked NO_SIDE_EFFECTS or has only GET bindings.
func IsSafe(m protoreflect.MethodDescriptor) bool {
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

// readOnlyCalls caches the results of IsReadOnlyCall.
var readOnlyCalls sync.Map

// IsReadOnlyCall is IsReadOnly for a method that is given as /package.Service/Method. It returns false if this program
// does not know the method.
func IsReadOnlyCall(method string) bool {
	if known, ok := readOnlyCalls.Load(method); ok {
		return known == true
	}
	name := strings.ReplaceAll(strings.TrimPrefix(method, "/"), "/", ".")
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name))
	if err != nil {
		return false
	}
	m, ok := d.(protoreflect.MethodDescriptor)
	reads := ok && IsReadOnly(m)
	readOnlyCalls.Store(method, reads)
	return reads
}
