package txn

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Names of the commands that every Concern has.
const (
	CommandCreate = "create"
	CommandRead   = "read"
	CommandUpdate = "update"
	CommandDelete = "delete"
)

// Step is one command on one instance. Most programs use the generated constructor of a command
// instead of filling in a Step.
type Step struct {
	// Concern is the name of the instance's Concern.
	Concern string
	// Key is the key of the instance: 1 to 512 bytes of UTF-8, without NUL.
	Key string
	// Command is the name of the command.
	Command string
	// Access declares whether the command only reads the instance or may write it.
	Access rkcyv1.Access
	// Payload is the command's argument. It must not be modified after the step is added to a
	// Builder.
	Payload proto.Message
	// Compensation is the command of the same Concern that undoes the step in a saga.
	Compensation string
	// If CompensateWithResult is true, the compensation's payload is the step's result instead of
	// the step's payload.
	CompensateWithResult bool
	// NoCompensation declares that a saga need not undo the step.
	NoCompensation bool
	// Within is the time for which an external call is retried. It is 0 for all other steps.
	Within time.Duration
}

// DefaultWithin is the default time for which an external call is retried.
const DefaultWithin = 10 * time.Minute

// TypedStep is a Step whose command returns a message of type R.
type TypedStep[R proto.Message] struct {
	Step
	newResult func() R
}

// NewStep returns a step whose result is decoded into a message allocated by newResult. The create
// and delete commands compensate each other by default.
func NewStep[R proto.Message](
	concern, key, command string, access rkcyv1.Access, payload proto.Message, newResult func() R,
) TypedStep[R] {
	s := TypedStep[R]{
		Step:      Step{Concern: concern, Key: key, Command: command, Access: access, Payload: payload},
		newResult: newResult,
	}
	switch command {
	case CommandCreate:
		return s.CompensatedBy(CommandDelete)
	case CommandDelete:
		return s.CompensatedByResult(CommandCreate)
	}
	return s
}

// CompensatedBy returns a copy of s that a saga undoes by running command with the same payload.
func (s TypedStep[R]) CompensatedBy(command string) TypedStep[R] {
	s.Compensation, s.CompensateWithResult, s.NoCompensation = command, false, false
	return s
}

// CompensatedByResult returns a copy of s that a saga undoes by running command with the step's
// result as its payload.
func (s TypedStep[R]) CompensatedByResult(command string) TypedStep[R] {
	s.Compensation, s.CompensateWithResult, s.NoCompensation = command, true, false
	return s
}

// WithoutCompensation returns a copy of s that a saga does not undo.
func (s TypedStep[R]) WithoutCompensation() TypedStep[R] {
	s.Compensation, s.CompensateWithResult, s.NoCompensation = "", false, true
	return s
}

// External returns a copy of s that is marked as an external call, which is retried for at most the
// given duration. The step runs after all steps added before it, and before all steps added after
// it.
func (s TypedStep[R]) External(within time.Duration) TypedStep[R] {
	s.Within = within
	return s
}

// AllFields is the update path that selects every field.
const AllFields = "*"

// UpdatePayload returns the payload of the built-in update command, which copies the named fields
// from the given message to the instance. Use [AllFields] to copy every field.
//
// Build returns an error if the message cannot be serialized or no path is given. An empty list
// does not mean all fields, because the update would then clear every field that a client omitted.
func UpdatePayload(in proto.Message, paths ...string) proto.Message {
	if len(paths) == 0 {
		return unserializable{fmt.Errorf("the update names no field; use %q to update every field", AllFields)}
	}
	if slices.Contains(paths, AllFields) {
		paths = nil
	}
	value, err := proto.Marshal(txnplan.WithoutUnknown(in))
	if err != nil {
		return unserializable{err}
	}
	return &rkcyv1.UpdatePayload{Value: value, Paths: paths}
}

// unserializable stands in for an invalid payload. It carries the error to Build, so that step
// constructors need not return one.
type unserializable struct{ err error }

func (unserializable) ProtoReflect() protoreflect.Message {
	return (*rkcyv1.Empty)(nil).ProtoReflect()
}
