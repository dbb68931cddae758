package logreader

import (
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Typed wraps a serialized message of the given type. It returns nil if the name is empty.
func Typed(name protoreflect.FullName, value []byte) *anypb.Any {
	if name == "" {
		return nil
	}
	return &anypb.Any{TypeUrl: "type.googleapis.com/" + string(name), Value: value}
}

// CallOf returns a step that names the function or command whose result is r.Value.
func CallOf(r *rkcyv1.Response) *rkcyv1.Step {
	return &rkcyv1.Step{Function: r.GetFunction(), Concern: r.GetConcern(), Command: r.GetCommand(), AsCaller: r.GetAsCaller()}
}
