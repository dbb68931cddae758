// Package failpoint lets tests stop a process at a named point in production code, or disable a safety mechanism to
// prove that they detect its absence.
//
// This package can only ask whether a failpoint is active, which costs one atomic load. Only package failpointtest can
// activate one, and no program links that.
package failpoint

import "github.com/rocketcycle/rocketcycle/internal/base/failpoint/internal/table"

// Name identifies a failpoint.
type Name string

// Failpoints.
const (
	// CommitBefore is hit just before a batch is appended to the journal.
	CommitBefore Name = "commit-before"
	// CommitAfter is hit after a batch is committed, before any of its effects are sent.
	CommitAfter Name = "commit-after"
	// CommitSent is hit after the effects of a batch are sent, before a checkpoint covers them.
	CommitSent Name = "commit-sent"
	// DatabaseBeforeCommit is hit just before the COMMIT of a batch of changes.
	DatabaseBeforeCommit Name = "database-before-commit"
	// DatabaseAfterCommit is hit after that COMMIT, before the group offset is committed.
	DatabaseAfterCommit Name = "database-after-commit"
	// RepartitionAnnounced is hit after the processors have been asked to stop for repartitioning.
	RepartitionAnnounced Name = "repartition-announced"
	// RepartitionOwned is hit after the processors have stopped.
	RepartitionOwned Name = "repartition-owned"
	// RepartitionRead is hit after the initial state of the new partitions is written.
	RepartitionRead Name = "repartition-read"
	// RepartitionCommitted is hit after the new platform version is published.
	RepartitionCommitted Name = "repartition-committed"
	// EventsSent is hit after events are sent, before their Kafka transaction commits.
	EventsSent Name = "events-sent"
	// RedriveBefore is hit just before a dead letter is redriven or discarded.
	RedriveBefore Name = "redrive-before"
	// RedriveRecorded is hit after the start of a redrive is recorded, before anything is sent.
	RedriveRecorded Name = "redrive-recorded"
	// RedriveSent is hit after the records of a redrive are sent, before its completion is
	// recorded.
	RedriveSent Name = "redrive-sent"
	// PlatformRead is hit after a node reads an update from the platform topic, before it applies
	// the update.
	PlatformRead Name = "platform-read"
)

// Switch identifies a safety mechanism that tests can disable. The comment on each constant
// describes what the mechanism does while it is enabled.
type Switch string

// Switches.
const (
	// JournalOrder checks, after an append is acknowledged, that no other writer acquired or sealed the journal
	// at an offset before the appended record.
	JournalOrder Switch = "journal-order"
	// JournalSeal seals the previous owner's journal during a takeover.
	JournalSeal Switch = "journal-seal"
	// LeaseCheck serves a direct read only while the worker has its lease.
	LeaseCheck Switch = "lease-check"
	// LeaseWait delays a takeover until the previous owner's lease for direct reads has expired.
	LeaseWait Switch = "lease-wait"
	// MessageSequence drops duplicate and out-of-order messages.
	MessageSequence Switch = "message-sequence"
	// AckCheck treats a delivery report without an offset from a broker as an unknown outcome.
	AckCheck Switch = "ack-check"
	// FirstRecord waits for the acknowledgement of a producer's first record in a partition before
	// sending the second.
	FirstRecord Switch = "first-record"
	// ListSession makes a list request wait until the database has applied the writes that were
	// acknowledged to its caller.
	ListSession Switch = "list-session"
	// ConsistentCuts makes a storage worker hold back the changes of incomplete cut numbers.
	ConsistentCuts Switch = "consistent-cuts"
	// LiveFirstRun makes a new subscriber of a live query wait for a run that begins after it has subscribed.
	LiveFirstRun Switch = "live-first-run"
	// SharedFirstRun makes a plain call wait for a run that begins after it has arrived, instead of joining the one in flight.
	SharedFirstRun Switch = "shared-first-run"
	// SharedRuns lets identical calls of a read-only function share a run. No answer may depend on it.
	SharedRuns Switch = "shared-runs"
	// LiveAbsence makes a live query watch the instances that it has not found.
	LiveAbsence Switch = "live-absence"
)

// Switches of the engine, which reads them when it is created.
const (
	// Locks isolates transactions that span several instances.
	Locks Switch = "locks"
	// Reservations protects the instances of a run that waits in memory for a load.
	Reservations Switch = "reservations"
	// CutNumbers makes workers adopt the cut numbers in the messages they receive.
	CutNumbers Switch = "cut-numbers"
	// MarkerOrder keeps a request from overtaking the markers that are in the log.
	MarkerOrder Switch = "marker-order"
	// RelayEpochs keeps a record that another worker has relayed from starting a writer's epoch.
	RelayEpochs Switch = "relay-epochs"
	// SizeLimits keeps a batch within the size of a commit.
	SizeLimits Switch = "size-limits"
	// Headroom keeps a transaction from starting in a batch that is almost full, where it would be split.
	Headroom Switch = "headroom"
	// Turns makes the transactions that have lost a conflict restart one at a time.
	Turns Switch = "turns"
	// AttemptTime gives a transaction the time at which its attempt starts, instead of that of its submission.
	AttemptTime Switch = "attempt-time"
	// SagaProgress saves the progress of a saga before it waits, so that a recovery can resume it.
	SagaProgress Switch = "saga-progress"
	// AwaitedOutcomes keeps the outcome of a transaction with an idempotency key in the same cut as its changes.
	AwaitedOutcomes Switch = "awaited-outcomes"
	// KeyLookups looks in the database for an idempotency key that is not in memory.
	KeyLookups Switch = "key-lookups"
	// KeyBounds saves the bounds that tell the next owner of a partition which idempotency keys may be stored.
	KeyBounds Switch = "key-bounds"
	// KeyPinning keeps an idempotency record in memory until the database has it.
	KeyPinning Switch = "key-pinning"
	// KeyClosing stores the record that closes an idempotency key.
	KeyClosing Switch = "key-closing"
	// CallBarrier makes a new owner wait for the database before it loads scheduled calls.
	CallBarrier Switch = "call-barrier"
	// CallChanges ignores the row of a scheduled call if memory has a later change of that call.
	CallChanges Switch = "call-changes"
	// CallOrder keeps a scheduled call in memory from overtaking the stored calls of its instance.
	CallOrder Switch = "call-order"
	// CallListings reads the stored calls of an instance that is being deleted.
	CallListings Switch = "call-listings"
)

// Switches is a set of disabled mechanisms. It lets one component run without them, next to others that don't. Outside
// tests it is always empty.
type Switches = table.Set[Switch]

// Disabled returns the mechanisms that are disabled in the whole process.
func Disabled() Switches { return table.Convert[Switch](table.Load().Off) }

// Off reports whether a mechanism is disabled in the whole process.
func Off(s Switch) bool { return Disabled().Has(s) }

// Hit is called by production code when it reaches the named failpoint. It runs the function of failpointtest.Set if
// this is the hit that the test has asked for.
func Hit(name Name) {
	if p := table.Load().Points[string(name)]; p != nil && p.Left.Add(-1) == 0 {
		p.Do()
	}
}

// Dropped reports whether a message for topic must be discarded; see failpointtest.Drop.
func Dropped(topic string, message any) bool {
	match := table.Load().Drops[topic]
	return match != nil && match(message)
}
