package txn

import (
	"google.golang.org/protobuf/proto"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// AnyStep is a [Step], or a [TypedStep] with any result: what [ScheduleCall] can schedule.
type AnyStep interface{ step() Step }

func (s Step) step() Step { return s }

// ScheduleCall returns a step with which a function schedules a command, a transaction function or a saga. If the
// transaction commits, call runs exactly once, as a transaction of its own with the same caller. It starts at the time
// given to TypedStep.At, or else right after the commit. A command or function that fails becomes a dead letter. A
// saga that fails is compensated as usual, and leaves none.
//
// Within a function, use the generated method, such as Accounts(tx).ScheduleCall. A hand-written method can run this
// step by itself, with [Do].
//
// call may also be an external command that is best effort. It runs as a saga with that one step, and its retries wait
// in the database, like scheduled calls.
//
// The name belongs to the given instance, which need not exist, and has at most 512 bytes. The call replaces any other
// with that name. A call with an empty name can be neither replaced nor cancelled.
//
// Deleting the instance cancels its named calls, except those that the same transaction schedules, and those from
// [Outliving]. If a saga undoes the deletion, they are scheduled again.
//
// The calls of one instance run one at a time, in the order of their times, and then in the order in which they were
// scheduled. A saga starts in that order, but later calls do not wait for its steps.
func ScheduleCall(concern, key, name string, call AnyStep) TypedStep[*rkcyv1.Empty] {
	_, outlives := call.(outliving)
	payload := scheduledCall{name: name, call: call.step(), outlives: outlives}
	return timerStep(concern, key, CommandSchedule, payload)
}

// Outliving marks a call for [ScheduleCall] that stays scheduled if the instance that names it is deleted. By the time
// that it runs, the key may belong to another instance.
func Outliving(call AnyStep) AnyStep { return outliving{call} }

type outliving struct{ AnyStep }

// CancelCall returns a step that cancels the call that [ScheduleCall] has given a name, if there is one. If the
// transaction commits, that call has either committed earlier, or never takes effect. A saga can be cancelled in this
// way only until it starts.
func CancelCall(concern, key, name string) TypedStep[*rkcyv1.Empty] {
	payload := &rkcyv1.SchedulePayload{Name: name}
	return timerStep(concern, key, CommandCancel, payload)
}

func timerStep(concern, key, command string, payload proto.Message) TypedStep[*rkcyv1.Empty] {
	return TypedStep[*rkcyv1.Empty]{
		Step:      Step{Concern: concern, Key: key, Command: command, Access: rkcyv1.Access_ACCESS_WRITE, Payload: payload},
		NewResult: newMessage[*rkcyv1.Empty],
	}
}

// scheduledCall stands in for a payload that the platform builds when the step is called.
type scheduledCall struct {
	*rkcyv1.Empty
	name     string
	call     Step
	outlives bool
}

// ScheduledCall returns the arguments of ScheduleCall.
func (s scheduledCall) ScheduledCall() (name string, call Step, outlives bool) {
	return s.name, s.call, s.outlives
}
