package driver

import (
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Next is a driver's answer: what the engine does next, and with which visit.
type Next struct {
	Do    Action
	Visit *rkcyv1.Visit
	// Response is set for End, Abort and Report.
	Response *rkcyv1.Response
	// Cause and Err are set for Fail.
	Cause Cause
	Err   *txn.Error
}

// Action is something that the engine does with a visit.
type Action int

// The actions.
const (
	// Wait does nothing, because the visit is in a timer.
	Wait Action = iota
	// Run runs the unit. Only Driver.Begin may ask for it.
	Run
	// Replay calls Sequencer.Replay.
	Replay
	// Admit continues a visit that has left its timer.
	Admit
	// Forward passes the visit to the partition of its instance.
	Forward
	// RollBack is like Forward, and counts the transaction in engine.Stats.Undone.
	RollBack
	// Fail releases the visit's locks, and calls Driver.Failed.
	Fail
	// Quarantine dead-letters a visit whose call has crashed its process too often, and then fails it.
	Quarantine
	// End ends the transaction. Abort does the same for a transaction whose last unit has not committed.
	End
	Abort
	// Explain ends a transaction that is only explained.
	Explain
	// Report responds to a transaction that is stuck, without ending it.
	Report
)

// Cause is the kind of a failure.
type Cause int

// The causes.
const (
	// Rejected means that the transaction must stop, for example because it is cancelled or exceeds a limit.
	Rejected Cause = iota
	// Stopped is like Rejected, but is never the platform's fault: a saga's function or one of its external calls has failed.
	Stopped
	// Refused means that the unit's command or function has returned an error.
	Refused
	// Transient means that the database is down, memory is full, or the deadline has passed.
	Transient
	// Shed is like Transient, and counts the visit in engine.Stats.Shed. Driver.Failed sees it as Transient.
	Shed
	// Persistent is a failure of the platform that is unlikely to end soon, such as a stored value that is invalid.
	Persistent
	// Unroutable means that the router has no partition for the visit.
	Unroutable
	// Outdated means that the processor lacks a command or function that it may gain in an upgrade.
	Outdated
	// Diverged means that a function keeps failing to repeat its calls.
	Diverged
	// Fatal means that the visit was dead-lettered, and its code must not run again until it is fixed.
	Fatal
)

// Failure returns the answer that fails v.
func Failure(v *rkcyv1.Visit, cause Cause, err *txn.Error) Next {
	return Next{Do: Fail, Visit: v, Cause: cause, Err: err}
}
