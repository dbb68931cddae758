package rkcyimpl

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Service is the generated implementation of a service. An edge may submit the transactions of its methods itself,
// instead of calling them. Only generated code should implement it.
type Service interface {
	// RkcyMethods returns the runner of the service, and its generated methods by name.
	RkcyMethods() (txn.Runner, map[string]Method)
}

// Method describes a generated method, which runs one transaction and returns its result.
type Method struct {
	// Step returns the transaction for a request, or an error if the request is invalid.
	Step func(request proto.Message) (txn.Step, error)
	// Verbatim is true if the request is the payload of the step, and nothing else in the step depends on it.
	Verbatim bool
}

// NewMethod returns the Method whose transactions come from step.
func NewMethod[In, Out proto.Message](step func(In) (txn.TypedStep[Out], error), verbatim bool) Method {
	return Method{Verbatim: verbatim, Step: func(request proto.Message) (txn.Step, error) {
		s, err := step(request.(In))
		return s.Final().Step, err
	}}
}

// Run is the body of a generated method. It runs the transaction that step returns for the request.
func Run[In, Out proto.Message](
	ctx context.Context, runner txn.Runner, step func(In) (txn.TypedStep[Out], error), request In,
) (none Out, _ error) {
	s, err := step(request)
	if err != nil {
		return none, err
	}
	return txn.Do(ctx, runner, s.Final())
}

// Payload copies each field of request to the field of payload with the same name, if there is one, and returns
// payload. Fields of the same name must have the same type, which the code generator checks.
func Payload[M proto.Message](payload M, request proto.Message) M {
	to := payload.ProtoReflect()
	for from, value := range request.ProtoReflect().Range {
		if field := to.Descriptor().Fields().ByName(from.Name()); field != nil {
			to.Set(field, value)
		}
	}
	return payload
}
