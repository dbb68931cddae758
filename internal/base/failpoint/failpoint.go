// Package failpoint lets the fault suite end a process at a named point of the
// product's code, and switch off a mechanism to show that the suite would
// notice.
//
// Nothing is active unless a program calls Set, Disable or Drop, and only
// tests do. There is no variable, flag or file that a user
// could set by accident. While nothing is active, Hit and Off cost one atomic
// load.
package failpoint

import (
	"maps"
	"sync"
	"sync/atomic"
)

// Name is a point in the code.
type Name string

// The points.
const (
	// CommitBefore: a batch is about to be written to the journal.
	CommitBefore Name = "commit-before"
	// CommitAfter: it is there, and none of its effects was sent.
	CommitAfter Name = "commit-after"
	// CommitSent: its effects were sent, and nobody has noted that yet.
	CommitSent Name = "commit-sent"
	// DatabaseBeforeCommit and DatabaseAfterCommit: around the COMMIT of a batch
	// of changes. After it, the group offset is not committed yet.
	DatabaseBeforeCommit Name = "database-before-commit"
	DatabaseAfterCommit  Name = "database-after-commit"
	// The phases of a change of the number of partitions: processors were told to
	// stop; they have; what the new partitions begin with is written; the version is published.
	RepartitionAnnounced Name = "repartition-announced"
	RepartitionOwned     Name = "repartition-owned"
	RepartitionRead      Name = "repartition-read"
	RepartitionCommitted Name = "repartition-committed"
	// EventsSent: events were sent, in a transaction that is not committed yet.
	EventsSent Name = "events-sent"
	// RedriveBefore: a quarantined record is about to be redriven or discarded.
	RedriveBefore Name = "redrive-before"
	// RedriveNoted: it is noted that it is redriven, and nothing was sent.
	RedriveNoted Name = "redrive-noted"
	// RedriveSent: what it leads to was sent, and that is not noted yet.
	RedriveSent Name = "redrive-sent"
	// PlatformHeard: a node has read something new of the platform topic, and does
	// not go by it yet.
	PlatformHeard Name = "platform-heard"
)

// Switch is a mechanism that can be switched off.
type Switch string

// The switches.
const (
	// Holds isolate transactions over several instances. Workers look when they take
	// partitions over.
	Holds Switch = "holds"
	// JournalOrder: a record of a journal counts only if nobody else has written before it.
	JournalOrder Switch = "journal-order"
	// JournalSeal: whoever takes a partition over ends its former owner first.
	JournalSeal Switch = "journal-seal"
	// MessageNumbers: a message that was taken is ignored when it comes again, and one
	// that comes too early, too.
	MessageNumbers Switch = "message-numbers"
	// AckCheck: a delivery report without an offset from a broker is an unknown outcome.
	AckCheck Switch = "ack-check"
	// FirstRecord: a producer's first record for a partition is acknowledged before the second is sent.
	FirstRecord Switch = "first-record"
	// StorageNumbers: a storage worker takes each change once, and in order.
	StorageNumbers Switch = "storage-numbers"
	// ListSession: a list waits until the database has what its caller was told of.
	ListSession Switch = "list-session"
	// Cuts: workers go by the cuts that messages tell them of. They look when they take
	// partitions over.
	Cuts Switch = "cuts"
	// SnapshotTail: a snapshot has the changes that the database lacks.
	SnapshotTail Switch = "snapshot-tail"
	// WireCheck: a transaction that needs a later version of the protocol is
	// refused. Without it, a process stands for one of that version.
	WireCheck Switch = "wire-check"
)

// Points lists every point.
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

// active is the one table of the process, nil as a rule. It is global since the
// points are in packages that must not know who tests them.
var active struct {
	mu sync.Mutex
	atomic.Pointer[table]
}

// change replaces the table by a changed copy.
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

// Set makes the n-th hit of a point (1 is the next one) call do, once.
func Set(name Name, n int, do func()) {
	p := &point{do: do}
	p.left.Store(int64(n))
	change(func(t *table) { t.points[name] = p })
}

// Disable switches a mechanism off.
func Disable(s Switch) { change(func(t *table) { t.off[s] = true }) }

// Drop makes processors lose the messages to a topic for which match returns true. They are lost
// before they are numbered, so no gap shows. A nil match ends that.
func Drop(topic string, match func(message any) bool) {
	change(func(t *table) { t.drops[topic] = match })
}

// Dropped reports whether a message to a topic is to be lost.
func Dropped(topic string, message any) bool {
	t := active.Load()
	return t != nil && t.drops[topic] != nil && t.drops[topic](message)
}

// Reset makes nothing active.
func Reset() { active.Store(nil) }

// Armed reports whether something waits for a point: for work that is only
// needed to make the point exact.
func Armed(name Name) bool {
	t := active.Load()
	return t != nil && t.points[name] != nil && t.points[name].left.Load() > 0
}

// Hit says that the code is at a point.
func Hit(name Name) {
	t := active.Load()
	if t == nil {
		return
	}
	if p := t.points[name]; p != nil && p.left.Add(-1) == 0 {
		p.do()
	}
}

// Off reports whether a mechanism is switched off.
func Off(s Switch) bool {
	t := active.Load()
	return t != nil && t.off[s]
}
