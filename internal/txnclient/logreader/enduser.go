package logreader

import (
	"maps"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ForSubmitter reports whether a transaction with the given call is meant for the end user who submitted it: the call
// is the function of a method that end users may call, or a command that runs as the caller. Any other transaction was
// run by a hand-written method with the application's rights, so the user may not see its result.
func ForSubmitter(call *rkcyv1.Step) bool {
	method := methodOf(call.GetFunction())
	if method == nil {
		return call.GetAsCaller()
	}
	options, _ := proto.GetExtension(method.Options(), edgev1.E_Method).(*edgev1.MethodOptions)
	return access.OpenToEndUsers(options) && !options.GetInternal()
}

// ReturnsUnmasked reports whether staff who call the named function get its response with the sensitive fields: it is
// the application's own, and not internal. The function of a crud method is the platform's.
func ReturnsUnmasked(function string) bool {
	method := methodOf(function)
	if method == nil || proto.HasExtension(method.Options(), rkcyv1.E_Crud) {
		return false
	}
	options, _ := proto.GetExtension(method.Options(), edgev1.E_Method).(*edgev1.MethodOptions)
	return !options.GetInternal()
}

// methodOf returns the method that declares a function, or nil.
func methodOf(function string) protoreflect.MethodDescriptor {
	d, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(function))
	method, _ := d.(protoreflect.MethodDescriptor)
	return method
}

// EndUserValue returns the part of a committed transaction's result that its submitter c may see, or nil. value
// is r.Value with its type. It and resolve may be nil.
func EndUserValue(rules *access.Rules, c txn.Caller, resolve access.Resolver, r *rkcyv1.Response, value *anypb.Any) (*anypb.Any, error) {
	if value == nil || !ForSubmitter(CallOf(r)) {
		return nil, nil // the user sees nothing
	}
	visible, _, err := access.View{Rules: rules, Caller: c, Resolve: resolve}.Response(access.Response{Message: value})
	if value, _ = visible.(*anypb.Any); value.GetTypeUrl() == "" { // it was an invisible instance
		return nil, err
	}
	return value, nil
}

// EndUserError returns the error of r as the end user who submitted the transaction may see it, or nil if r has
// none. The text of an error that is the platform's fault is written for operators, so it is withheld too.
func EndUserError(r *rkcyv1.Response) *rkcyv1.Error {
	e := r.GetError()
	if e == nil {
		return nil
	}
	if ForSubmitter(CallOf(r)) && !access.WithholdsMessage(e.GetCode(), e.GetDetails()) {
		message, _ := staffnote.Split(e.GetMessage())
		return &rkcyv1.Error{Code: e.GetCode(), Message: message, Details: e.GetDetails()}
	}
	details := maps.Clone(e.GetDetails())
	maps.DeleteFunc(details, func(key, _ string) bool { return !access.IsOutcomeDetail(key) })
	return &rkcyv1.Error{Code: e.GetCode(), Message: "the transaction failed", Details: details}
}
