package txn

import (
	"google.golang.org/protobuf/proto"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Function describes a transaction function or a saga function. For an rpc with the option
// (rkcy.v1.function), it is generated, and is part of the service. To write one that no client calls directly, use
// [NewFunction] or [NewSaga], and list it in platform.Application.Functions.
type Function struct {
	// Name identifies the function in the log. For a generated function, it is the full name of the rpc.
	Name string
	// Saga is true for a saga function.
	Saga bool
	// ReadOnly is true if the function calls only read-only commands. Any other call fails.
	ReadOnly bool
	// System is true if the function has the system's rights instead of its caller's: each of its calls is trusted; see
	// TypedStep.Trusted. If a timer or a schedule runs it, Tx.Caller returns the zero Caller.
	System bool
	// Version is the version of a saga function. Increase it when a change alters the calls that the function
	// makes, and keep the old behavior for sagas whose Saga.Version is lower. A saga waits while its processor
	// has a lower version than the saga started with.
	Version int
	// NewInput and NewResult return an empty request and an empty response, for the platform to decode into.
	// NewFunction, NewSaga and generated code set them; an application does not use them.
	NewInput, NewResult func() proto.Message
	// Run is the untyped form of the function, which the platform calls. If Saga is true, tx is a Saga. The
	// constructors set it. To reuse a function within another, call your own Go function with the same Tx.
	Run func(tx Tx, in proto.Message) (proto.Message, error)
	// CheckResponse, if set, can fail the function after it has returned a response for an end user. The platform sets it.
	CheckResponse func(tx Tx, response proto.Message) error
}

// NewFunction returns a transaction function with the given name, which is stored in the log and so must not change.
// I and R must be generated message types. Call the function with [Invoke].
func NewFunction[I, R proto.Message](name string, run func(Tx, I) (R, error)) Function {
	return Function{
		Name:      name,
		NewInput:  func() proto.Message { return newMessage[I]() },
		NewResult: func() proto.Message { return newMessage[R]() },
		Run:       func(tx Tx, in proto.Message) (proto.Message, error) { return run(tx, in.(I)) },
	}
}

// NewSaga is like [NewFunction], but returns a saga function.
func NewSaga[I, R proto.Message](name string, run func(Saga, I) (R, error)) Function {
	f := NewFunction(name, func(tx Tx, in I) (R, error) { return run(tx.(Saga), in) })
	f.Saga = true
	return f
}

// Invoke returns the step that calls f, whose response has type R. It uses only the fields Name, Saga, ReadOnly
// and System. Run the step with [Do] or [Submit]. A saga can also [Call] it, if f is a transaction function.
func Invoke[R proto.Message](f Function, in proto.Message) TypedStep[R] {
	s := TypedStep[R]{Step: Step{Function: f.Name, Saga: f.Saga, System: f.System, Payload: in}, NewResult: newMessage[R]}
	if f.ReadOnly {
		s.Access = rkcyv1.Access_ACCESS_READ
	}
	return s
}

func newMessage[M proto.Message]() M {
	var none M
	return none.ProtoReflect().New().Interface().(M)
}
