// Package failpoint lets the fault suite stop a process at a named point in production code, or
// disable a safety mechanism to prove that the suite detects its absence.
//
// Failpoints are inactive until a program calls Set, Disable or Drop, which only tests do. No
// environment variable, flag or file can activate them by accident. While they are inactive, Hit
// and Off cost one atomic load.
package failpoint

import (
	"maps"
	"sync"
	"sync/atomic"
)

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
	// Locks isolates transactions that span several instances. A worker reads this switch when it
	// takes over a partition.
	Locks Switch = "locks"
	// JournalOrder checks, after an append is acknowledged, that no other writer acquired or sealed the journal
	// at an offset before the appended record.
	JournalOrder Switch = "journal-order"
	// JournalSeal seals the previous owner's journal during a takeover.
	JournalSeal Switch = "journal-seal"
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
	// CutNumbers makes workers adopt the cut numbers in the messages they receive. A worker reads
	// this switch when it takes over a partition.
	CutNumbers Switch = "cut-numbers"
	// ConsistentCuts makes a storage worker hold back the changes of incomplete cut numbers.
	ConsistentCuts Switch = "consistent-cuts"
	// WireCheck rejects a transaction that needs a later protocol version. Disabling it simulates a
	// process that implements that version.
	WireCheck Switch = "wire-check"
)

// Points returns the failpoints on the commit paths of processors and storage workers.
func Points() []Name {
	return []Name{CommitBefore, CommitAfter, CommitSent, DatabaseBeforeCommit, DatabaseAfterCommit}
}

type table struct {
	points map[Name]*point
	off    map[Switch]bool
	drops  map[string]func(message any) bool // by topic
}

type point struct {
	left atomic.Int64
	do   func()
}

// active is the process's failpoint table, normally nil. It is global so that the packages that
// contain failpoints need no test-only parameters.
var active struct {
	mu sync.Mutex
	atomic.Pointer[table]
}

// change replaces the table with a copy modified by fn.
func change(fn func(*table)) {
	active.mu.Lock()
	defer active.mu.Unlock()
	next := &table{points: map[Name]*point{}, off: map[Switch]bool{}, drops: map[string]func(any) bool{}}
	if old := active.Load(); old != nil {
		for k, v := range old.points {
			next.points[k] = v
		}
		for k, v := range old.off {
			next.off[k] = v
		}
		maps.Copy(next.drops, old.drops)
	}
	fn(next)
	active.Store(next)
}

// Set arranges for the nth hit of a failpoint, counting from 1, to call do once.
func Set(name Name, n int, do func()) {
	p := &point{do: do}
	p.left.Store(int64(n))
	change(func(t *table) { t.points[name] = p })
}

// Disable turns off a mechanism.
func Disable(s Switch) { change(func(t *table) { t.off[s] = true }) }

// Drop makes processors discard the messages for topic that satisfy match. They are discarded
// before they get a sequence number, so receivers see no gap. A nil match removes the rule.
func Drop(topic string, match func(message any) bool) {
	change(func(t *table) { t.drops[topic] = match })
}

// Dropped reports whether a message for topic must be discarded.
func Dropped(topic string, message any) bool {
	t := active.Load()
	return t != nil && t.drops[topic] != nil && t.drops[topic](message)
}

// Reset deactivates all failpoints, switches and drop rules.
func Reset() { active.Store(nil) }

// Armed reports whether a failpoint is set and has not fired yet. Callers use it to skip work that
// is needed only to hit the failpoint at an exact moment.
func Armed(name Name) bool {
	t := active.Load()
	return t != nil && t.points[name] != nil && t.points[name].left.Load() > 0
}

// Hit is called by production code when it reaches the named failpoint. If Set was called for that
// failpoint, and the number of hits has just reached the count given to Set, Hit calls the function given to
// Set.
func Hit(name Name) {
	t := active.Load()
	if t == nil {
		return
	}
	if p := t.points[name]; p != nil && p.left.Add(-1) == 0 {
		p.do()
	}
}

// Off reports whether a mechanism is disabled.
func Off(s Switch) bool {
	t := active.Load()
	return t != nil && t.off[s]
}
