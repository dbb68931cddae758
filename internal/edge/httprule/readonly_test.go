package httprule_test

import (
	"testing"

	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

type methodWithOptions struct {
	protoreflect.MethodDescriptor
	options *descriptorpb.MethodOptions
}

func (m methodWithOptions) Options() protoreflect.ProtoMessage { return m.options }

func TestIsReadOnlyChecksEveryBinding(t *testing.T) {
	get := &annotations.HttpRule_Get{Get: "/a"}
	post := &annotations.HttpRule{Pattern: &annotations.HttpRule_Post{Post: "/a"}}
	for name, c := range map[string]struct {
		rule *annotations.HttpRule
		want bool
	}{
		"no binding":   {nil, false},
		"GET":          {&annotations.HttpRule{Pattern: get}, true},
		"POST":         {post, false},
		"GET and POST": {&annotations.HttpRule{Pattern: get, AdditionalBindings: []*annotations.HttpRule{post}}, false},
	} {
		options := &descriptorpb.MethodOptions{}
		if c.rule != nil {
			proto.SetExtension(options, annotations.E_Http, c.rule)
		}
		if got := httprule.IsReadOnly(methodWithOptions{options: options}); got != c.want {
			t.Errorf("%s: IsReadOnly = %v, want %v", name, got, c.want)
		}
	}
}

// Such a method needs no key, but is not safe: that would also open it to viewers.
func TestMethodThatRunsReadIsReadOnlyWithoutGET(t *testing.T) {
	function, crud := &descriptorpb.MethodOptions{}, &descriptorpb.MethodOptions{}
	proto.SetExtension(function, rkcyv1.E_Function, &rkcyv1.FunctionOptions{ReadOnly: true})
	proto.SetExtension(crud, rkcyv1.E_Crud, rkcyv1.Crud_READ)
	for _, options := range []*descriptorpb.MethodOptions{function, crud} {
		if m := (methodWithOptions{options: options}); !httprule.IsReadOnly(m) || httprule.IsSafe(m) {
			t.Errorf("%v: IsReadOnly = %t, IsSafe = %t", options, httprule.IsReadOnly(m), httprule.IsSafe(m))
		}
	}
}
