package storage

import (
	"context"
	"errors"
	"fmt"
	"time"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Partition names a storage partition independently of topic names.
type Partition struct {
	Concern    string
	Generation uint32
	Partition  int32
}

type AppliedOffset struct {
	Next   int64
	Number uint64
}

// Batch is a run of changes of one partition.
type Batch struct {
	Partition Partition
	// From is the offset of the watermark that the batch follows on, Next that of the
	// one after it.
	From, Next int64
	// FromNumber and Number are the numbers of these two watermarks. Changes may share an offset, so a
	// target compares both From and FromNumber with what it has.
	FromNumber, Number uint64
	// Changes in order of offset. There may be none: records that do not count move
	// the watermark, too. A change whose Idempotency field is set has no key.
	Changes []*rkcyv1.Change
	// Rejected has the keys of instances whose changes are set aside instead of written,
	// each with the reason. An instance that is written is not parked any more.
	Rejected map[string]string
}

// RejectedRow is an instance that a target refuses. Its last change is set aside, in the
// target, and is what Load returns: the row may be older.
type RejectedRow struct {
	Concern string `json:"concern"`
	Key     string `json:"key"`
	Reason  string `json:"reason"`
	// Since is when the first of its changes was refused.
	Since time.Time `json:"since"`
}

// String says which instance it is, and why.
func (p RejectedRow) String() string {
	return fmt.Sprintf("%s %q since %s: %s", p.Concern, p.Key, p.Since.UTC().Format(time.RFC3339), p.Reason)
}

// ErrStale says that a watermark is not what the writer believed: another
// writer has been here. Read it again.
var ErrStale = errors.New("storage: another writer has moved the watermark")

// ErrPermanent is in the chain of errors that trying again does not cure: a
// change that cannot be decoded, a row that the database refuses.
var ErrPermanent = errors.New("storage: trying again does not help")

// ErrRejected is in the chain of errors that a single row is to blame for, whose instance
// can be parked. It is permanent.
var ErrRejected error = rejectedError{}

type rejectedError struct{}

func (rejectedError) Error() string { return "storage: the target refuses a row" }
func (rejectedError) Unwrap() error { return ErrPermanent }

// ChangeError says which change cannot be written. It is permanent.
type ChangeError struct {
	Partition Partition
	Key       string
	// Index of the change in its batch, whose offsets are From up to Next.
	Index      int
	From, Next int64
	Err        error
}

// Error implements error.
func (e *ChangeError) Error() string {
	return fmt.Sprintf("change of %s %q (generation %d, partition %d, number %d of the changes at %d to %d): %v",
		e.Partition.Concern, e.Key, e.Partition.Generation, e.Partition.Partition, e.Index, e.From, max(e.Next-1, e.From), e.Err)
}

// Unwrap returns the cause and ErrPermanent.
func (e *ChangeError) Unwrap() []error { return []error{e.Err, ErrPermanent} }

// Target is a database. Implementations are safe for concurrent use.
type Target interface {
	// Apply writes the changes and moves the watermarks in one transaction of
	// the database: all or nothing. ErrStale if a watermark is not at From;
	// ErrPermanent if trying again is of no use, as a *ChangeError where it is
	// known which change is to blame.
	Apply(ctx context.Context, batches []Batch) error
	// AppliedOffsets returns how far the target is, the zero value for partitions that
	// were never written.
	AppliedOffsets(ctx context.Context, partitions []Partition) (map[Partition]AppliedOffset, error)
	// RejectedRow returns the instances that are parked, the oldest first.
	RejectedRows(ctx context.Context) ([]RejectedRow, error)
	// RetryRejected tries to write what is parked, and returns what is refused still. What one
	// transaction has changed is written in one, for rows that refer to each other.
	RetryRejected(ctx context.Context) ([]RejectedRow, error)
}

// InboxRequest is a command that another program has asked for, in a transaction of a database.
type InboxRequest struct {
	Number int64
	// Transaction is the same of those that run as one.
	Transaction           string
	Concern, Key, Command string
	Payload               []byte // JSON
	// Begun is when the command was tried first; zero if it cannot have had an effect.
	Begun time.Time
}

// InboxResponse is what became of a Request. One without Result and Code says that it had no effect and is
// to be tried again.
type InboxResponse struct {
	Number      int64
	Result      []byte // JSON
	Code, Error string
}

// Inbox is a database in which programs ask for commands. Safe for concurrent use.
type Inbox interface {
	// Serve has run answer what was asked, and returns how much it has answered. It does so in one
	// process at a time, as a rule; run may get a request again that it has answered.
	Serve(ctx context.Context, run func(context.Context, []InboxRequest) []InboxResponse) (answered int, err error)
}

// Consistency is what a read of the database must have seen.
type Consistency int

const (
	// Eventual is what the database has.
	Eventual Consistency = iota
	// Acknowledged is everything that had been answered, to anybody, when the read began.
	Acknowledged
	// Snapshot is a moment after that, with each transaction as a whole or not at all.
	Snapshot
)
