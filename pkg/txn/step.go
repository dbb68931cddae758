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

// Step is one command on one instance. The generator writes a constructor for
// each command; few programs make a Step by hand.
type Step struct {
	Concern string
	Key     string
	Command string
	Access  rkcyv1.Access
	// Payload must not be changed once the step was added to a Builder.
	Payload proto.Message
	// Compensation is the command of the same Concern that undoes the step in a
	// saga. It gets this step's payload, or its result.
	Compensation         string
	CompensateWithResult bool
	// NoCompensation says that nothing has to be undone.
	NoCompensation bool
	// Within is how long the step is tried if it calls another service; 0: it does not.
	Within time.Duration
}

// DefaultWithin is how long a step that calls another service is tried, where nobody says so.
const DefaultWithin = 10 * time.Minute

// TypedStep is a Step that knows what its command returns.
type TypedStep[R proto.Message] struct {
	Step
	newResult func() R
}

// NewStep makes a step whose result is decoded into what newResult returns.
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

// CompensatedBy returns the step with the command that undoes it in a saga and
// gets the same payload.
func (s TypedStep[R]) CompensatedBy(command string) TypedStep[R] {
	s.Compensation, s.CompensateWithResult, s.NoCompensation = command, false, false
	return s
}

// CompensatedByResult returns the step with the command that undoes it in a
// saga and gets its result as payload.
func (s TypedStep[R]) CompensatedByResult(command string) TypedStep[R] {
	s.Compensation, s.CompensateWithResult, s.NoCompensation = command, true, false
	return s
}

// WithoutCompensation returns the step as one that a saga need not undo.
func (s TypedStep[R]) WithoutCompensation() TypedStep[R] {
	s.Compensation, s.CompensateWithResult, s.NoCompensation = "", false, true
	return s
}

// External returns the step as one that calls another service, and is tried for so long. It runs
// behind all steps that were added before it, and before those that are added later.
func (s TypedStep[R]) External(within time.Duration) TypedStep[R] {
	s.Within = within
	return s
}

// AllFields is the path of an update that sets every field.
const AllFields = "*"

// UpdatePayload packs the payload of the provided update command, which takes the
// fields that paths name from in, and with [AllFields] every one. An update without
// paths is refused when the transaction is built: what a client left out must not
// be deleted. So is a message that cannot be serialized.
func UpdatePayload(in proto.Message, paths ...string) proto.Message {
	if len(paths) == 0 {
		return unserializable{fmt.Errorf("the update names no field; %q is every field", AllFields)}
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

// unserializable stands in for a payload that failed to serialize, so that
// constructors need no error result; Build reports it.
type unserializable struct{ err error }

func (unserializable) ProtoReflect() protoreflect.Message {
	return (*rkcyv1.Empty)(nil).ProtoReflect()
}
