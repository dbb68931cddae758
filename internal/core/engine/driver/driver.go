// Package driver defines the boundary between the engine and the logic that strings atomic units together.
//
// The engine runs units (see txnstate.Unit) and keeps timers. When a unit ends or fails, or a timer is due, it asks the
// transaction's Driver what follows. The driver updates the visit, and answers with a Next, which the engine carries
// out. A driver never runs a visit itself, and keeps no state outside the visit and its timer, so the engine's
// takeover restores it too.
//
// Isolated and Scheduled drive the transactions that consist of one unit, and package saga drives the others. This
// package must import neither the engine nor package saga.
package driver

import (
	"log/slog"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Driver decides how a transaction continues. It must be deterministic.
type Driver interface {
	Rules

	// Begin is called for a visit that is due, and is not blocked by a lock. It is called again if the engine halts
	// before the resulting Run or Replay.
	Begin(p Partition, v *rkcyv1.Visit) Next
	// Committed is called when a unit has committed. sent lists the markers that have left as messages, and is valid
	// only during the call.
	Committed(p Partition, v *rkcyv1.Visit, result *rkcyv1.StepResult, sent []SentMarker) Next
	// Failed is called when a visit cannot continue, and its locks have been released.
	Failed(p Partition, v *rkcyv1.Visit, cause Cause, err *txn.Error) Next
	// Due is called for a timer that is due, and Cancel for a timer of a transaction that is being cancelled. The
	// timer is still in its queue.
	Due(p Partition, t *timers.Timer) Next
	Cancel(p Partition, t *timers.Timer) Next
}

// Rules answers the engine's questions about a visit.
type Rules interface {
	// Cancellable reports whether a cancel request stops v. If earlier is true, the request arrived before v did.
	Cancellable(v *rkcyv1.Visit, earlier bool) bool
	// SizeLimit returns the size that v may reach, given the size limit of a record.
	SizeLimit(v *rkcyv1.Visit, recordBytes int) int
	// CheckResult returns an error if the result of v's unit is too large to be committed.
	CheckResult(v *rkcyv1.Visit, result *rkcyv1.StepResult, recordBytes int) *txn.Error
	// Disposition tells operators what becomes of a transaction whose visit v is dead-lettered.
	Disposition(v *rkcyv1.Visit) rkcyv1.Disposition
	// Classify sets Awaits and Exempt in a timer that is about to be queued. If the timer was restored from the state
	// log, Classify may also make it due.
	Classify(t *timers.Timer, restored bool)
}

// Sequencer is the Driver of transactions that have several units. Its additional methods follow from actions and
// timers that Isolated does not use.
type Sequencer interface {
	Driver

	// Replay runs the function that chooses the next units. The engine calls it under its watchdog, and passes the
	// outcome to Replayed, unless the function has panicked, has diverged or is invalid. c may have the function from the
	// last Replay of v, and may be nil.
	Replay(v *rkcyv1.Visit, functions txnfunc.Set, c *txnfunc.Coroutine) txnfunc.Outcome
	// Progress returns the number of units that v has completed. Its identity is comparable, and is the same for every
	// visit that continues v in memory, once Replay has been called.
	Progress(v *rkcyv1.Visit) (identity any, units uint32)
	Replayed(p Partition, v *rkcyv1.Visit, out txnfunc.Outcome) Next
	// Returned is called with the result of a call; see Partition.StartCall.
	Returned(p Partition, r *CallResult) Next
	// Retry is called with an operator's request for a timer that is stuck.
	Retry(p Partition, t *timers.Timer, r *rkcyv1.Retry) Next
	// Trouble tells operators why v cannot continue, if it is stuck, and whether it is undoing its earlier units.
	Trouble(v *rkcyv1.Visit) (cause string, undoing bool)
}

// Partition is what a driver may use of the partition in which its visit stays. No method runs a visit.
type Partition interface {
	// Env returns the engine's time and settings.
	Env() Env
	// Scratch returns memory for the response of a Next whose action is End. The engine encodes that at once.
	Scratch() *rkcyv1.Response
	Model() modelapi.Model
	// Peek returns a committed instance, or nil if it is not in memory.
	Peek(key string) *rkcyv1.Instance
	// LoadFailed reports whether an instance is not in memory because its load has failed.
	LoadFailed(key string) bool
	// Missing returns the error for a visit whose instance is not in memory.
	Missing(v *rkcyv1.Visit) *txn.Error
	// Cancelled reports whether an earlier cancel request stops v.
	Cancelled(v *rkcyv1.Visit) bool
	// DeadLetter writes a dead letter for the call of v's transaction, unless the failure of this attempt has one already.
	DeadLetter(v *rkcyv1.Visit, reason string)

	// Timers returns the partition's timers. Add one with Suspend, which also makes its transaction pending.
	Timers() *timers.Queue
	Suspend(t *timers.Timer)
	// MaxTimerBytes returns the largest value of Timers().Bytes among the partitions of the engine, each scaled
	// from its own limit to that of this partition.
	MaxTimerBytes(in timers.Room) int64
	// HasRoomForSaga reports whether the scheduled call of a holder's visit may start its saga.
	HasRoomForSaga(v *rkcyv1.Visit) bool

	// StartCall has the worker make a call once the batch has committed, and sets Calling in its timer. After repeated
	// crashes, it may reschedule the timer instead. It returns false if the call has crashed its process too often,
	// and the driver must then answer Quarantine.
	StartCall(c *Call) bool
	// EndCalls removes a timer that has made calls.
	EndCalls(t *timers.Timer)
}

// Env holds the time and the settings of an engine.
type Env struct {
	// NowMs is the time of the current Step, in Unix ms.
	NowMs int64
	// RecordBytes is the size limit of a record, and TimerBytes that of each timers.Room of a partition.
	RecordBytes int
	TimerBytes  int64
	// Strict is the value of engine.Config.StrictReplay, and Config that of engine.Input.Config.
	Strict bool
	Config any
	Router txnstate.Router
	Logger *slog.Logger
}

// SentMarker is a commit marker and its destination.
type SentMarker struct {
	To     *rkcyv1.Participant
	Marker *rkcyv1.Marker
}

// Call is work that the worker does outside the engine, for the visit of a timer. The same call may be made more than
// once, including by the partition's next owner.
type Call struct {
	// Request describes the work. Only the driver and the worker interpret it.
	Request any
	Timer   *timers.Timer
	// Partition is set by StartCall.
	Partition logrecord.TopicPartition
	// Recorded is set by StartCall if the engine looks for the cause of repeated crashes. It then runs only a few calls
	// at a time, and all else slowly, until the calls that it has inherited have returned.
	Recorded bool
}

// CallResult is the result of a Call. To abandon a call, the worker creates a CallResult with Err set.
type CallResult struct {
	Call  *Call
	Value []byte
	Err   error
	// Unsent is set if the worker has given up the call without making it. Err says why.
	Unsent bool
	// Stack is the stack trace if the call panicked.
	Stack string
}
