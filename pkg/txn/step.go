package txn

import (
	"time"

	"google.golang.org/protobuf/proto"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The values of Step.Command for the commands that every Concern has. Code that inspects steps, such as a fake Runner or
// a fault in a test, can recognize them by these names.
const (
	CommandCreate = "create"
	CommandRead   = "read"
	CommandUpdate = "update"
	CommandDelete = "delete"
	// CommandUpsert is a create if the instance does not exist, and otherwise an update.
	CommandUpsert = "upsert"
	// CommandEnsure is a create if the instance does not exist, and otherwise a read.
	CommandEnsure = "ensure"
	// CommandSchedule is the command of a [ScheduleCall] step, whose Concern and Key are those of the instance that
	// owns the call. It is only for recognizing such a step.
	CommandSchedule = "rkcy.schedule"
	// CommandCancel is the command of a [CancelCall] step. To let a saga undo a ScheduleCall that has a name, add
	// CompensatedBy(txn.CommandCancel) to that step.
	CommandCancel = "rkcy.cancel"
)

// Step describes a call of a command on one instance, or of a function, without making it. It is what a [Runner]
// receives, so you read its fields when you wrap or fake one. Do not fill it in: the generated constructors return a
// [TypedStep], whose methods set the options.
type Step struct {
	// Function is the name of the function. If it is set, Concern, Key and Command are empty.
	Function string
	// Saga is true if Function is a saga function.
	Saga bool
	// System is true if Function has the system's rights; see Function.System.
	System bool
	// Concern is the name of the instance's Concern.
	Concern string
	// Key is the key of the instance: 1 to 512 bytes of UTF-8, without NUL.
	Key string
	// Command is the name of the command.
	Command string
	// Access tells the platform whether the step only reads or may write. The constructors set it. To find out whether
	// a step can have an effect, call ReadOnly, which also considers external calls.
	Access rkcyv1.Access
	// Payload is the argument of the command or function. It is copied when the step is called.
	Payload proto.Message
	// Compensation undoes the step in a saga. It names a command of the same Concern or, if the step
	// calls a function, another function.
	Compensation string
	// If CompensateWithResult is true, the compensation's payload is the step's result instead of
	// the step's payload.
	CompensateWithResult bool
	// NoCompensation declares that a saga need not undo the step.
	NoCompensation bool
	// IsExternal is true if the command calls a service outside the platform.
	IsExternal bool
	// Precondition is a requirement on the instance; see TypedStep.Require.
	Precondition *Precondition
	// NotBefore is the time for which the step is to be scheduled; see TypedStep.At.
	NotBefore time.Time
	// AsCaller restricts a command to the rights of the transaction's caller; see TypedStep.AsCaller.
	AsCaller bool
	// Trusted lets a command read and change what does not belong to the caller; see TypedStep.Trusted.
	Trusted bool
	// PartitionKey selects the worker on which a function starts; see TypedStep.Near.
	PartitionKey string
	// Final marks the last transaction of an edge's method; see TypedStep.Final.
	Final bool
}

// ReadOnly reports whether the step can have no effect.
func (s Step) ReadOnly() bool { return s.Access == rkcyv1.Access_ACCESS_READ && !s.IsExternal }

// String returns the name of the function, or the names of the Concern and the command.
func (s Step) String() string {
	if s.Function != "" {
		return s.Function
	}
	return s.Concern + " " + s.Command
}

// Precondition is a requirement on the version or existence of an instance, for [TypedStep.Require]. To update an
// instance only if nobody has changed it since you read it, list Result.Version in the field Versions.
type Precondition = rkcyv1.Precondition

// TypedStep is a Step that returns a message of type R. The code generator writes a constructor for each command and
// function, such as AccountDeposit(id, amount). Run the step with [Do] or [Submit] or, within a function, with [Call].
type TypedStep[R proto.Message] struct {
	Step
	// NewResult returns an empty R, into which the result is decoded. It is exported only so that the constructors in
	// other packages can set it; an application does not use it.
	NewResult func() R
}

// CompensatedBy returns a copy of s that a saga undoes by running command with the same payload. It overrides the
// option compensation in the .proto file. If s calls a function, command is the name of another function.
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

// Require returns a copy of s with a precondition on the committed state of its instance or, if s calls a
// function, of the function's subject (see Tx.About). If p does not hold, the transaction aborts with
// errcode.FailedPrecondition and the details errdetail.Precondition and errdetail.Version. A function cannot
// handle that error.
func (s TypedStep[R]) Require(p *Precondition) TypedStep[R] {
	s.Precondition = p
	return s
}

// Trusted returns a copy of s, which must call a command, that may read and change any instance.
//
// Without the mark, a step of an end user aborts its transaction unless the Concern's visibility rule shows that user the
// instance. If the step writes, the rule must also let the user write the instance, both before and after the command. The
// error has errcode.PermissionDenied, or errcode.NotFound if the user may not see the instance. The Concern's option functions
// can make the mark unnecessary, and a compensation never needs it.
//
// The mark applies to this step alone. On a step of [ScheduleCall], it covers the timer but not the scheduled command.
func (s TypedStep[R]) Trusted() TypedStep[R] {
	s.Step.Trusted = true
	return s
}

// AsCaller returns a copy of s, which must call a command, that runs with the rights of the transaction's caller.
// If the caller is an end user, the Concern's visibility rule is checked atomically with the command:
//
//   - An instance that the caller cannot see does not exist: the command fails with errcode.NotFound.
//   - A command that writes fails with errcode.PermissionDenied unless the caller owns the instance.
//   - A create fills in the owner and the tenant. Neither a create nor an update can produce an instance that the
//     caller does not own.
//   - An instance in the result lacks the fields that the caller cannot see.
//
// If the rule follows memberships, the caller's membership is read in the same transaction, as it was before that
// transaction began. An external call or an Await cannot check a membership, and fails.
//
// It has no effect for other callers, or on the step's compensation.
func (s TypedStep[R]) AsCaller() TypedStep[R] {
	s.Step.AsCaller = true
	return s
}

// Final returns a copy of s that is marked as the last thing a method of an edge does. Use it when a hand-written
// method only returns the step's result, or the id from [Submit]:
//
//	return txn.Do(ctx, runner, step.Final())
//
// The client may then decide not to wait, and a retry gets the original result even if its step has another payload, or
// creates an instance with another key. Without the mark, or if the method reads anything else, an end user's retry
// learns only that the write has committed. Generated methods mark their transaction. The mark has no effect within a
// function.
//
// If the request has "Prefer: respond-async", [Do] returns an error as soon as the transaction is in the log. The
// method must return that error, which the edge turns into the response 202.
func (s TypedStep[R]) Final() TypedStep[R] {
	s.Step.Final = true
	return s
}

// Near returns a copy of s whose function starts in the processor that holds the instances with the given partition
// key: the value of the key column that a Concern names in its option partition_key, such as a tenant's id. If the
// function mostly calls those instances, that saves hops between processors. Near affects only speed, and has no effect
// on a command or within a saga.
//
// For an rpc, set its option partition_key, which generates this call. Call Near yourself on a step from [Invoke].
func (s TypedStep[R]) Near(partitionKey string) TypedStep[R] {
	s.PartitionKey = partitionKey
	return s
}

// At returns a copy of s for [ScheduleCall] that starts at the given time, which is rounded up to a millisecond and may
// be years away. Functions and handlers see that time as the current time, even if an outage makes the call late.
// Nothing else accepts such a step. Within a saga, you can also use Saga.Sleep.
func (s TypedStep[R]) At(start time.Time) TypedStep[R] {
	s.NotBefore = start
	return s
}

// Result decodes the value of r, which Runner.Run has returned for s. Use the two instead of [Do] if you also need the
// other fields of r, such as the version.
func (s TypedStep[R]) Result(r *Result) (R, error) { return decode(r.Value, nil, s.NewResult) }

// AllFields is the path that makes an update or upsert replace every field, as in Accounts(tx).Update(a, txn.AllFields).
const AllFields = "*"
