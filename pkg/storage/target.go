package storage

import (
	"context"
	"errors"
	"fmt"
	"time"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Partition identifies a partition of a Concern's storage topic.
type Partition struct {
	Concern string
	// Generation starts at 1, and increases when the Concern is repartitioned.
	Generation uint32
	Partition  int32
}

// AppliedOffset is a target's position in a partition.
type AppliedOffset struct {
	// Next is the offset at which to resume reading.
	Next int64
	// Number is the sequence number of the last applied change, or 0 if there is none.
	Number uint64
}

// Batch is a series of consecutive changes from one partition.
type Batch struct {
	Partition Partition
	// From is the applied offset that the target must have before the batch.
	From int64
	// Next is the applied offset after the batch.
	Next int64
	// FromNumber is the sequence number of the last change that the target must have applied before
	// the batch. Several changes can share an offset, so the target must check FromNumber as well
	// as From.
	FromNumber uint64
	// Number is the sequence number of the last applied change once the batch is written.
	Number uint64
	// Changes lists the changes in log order. It can be empty, because skipped duplicates also
	// advance the applied offset. A change that carries idempotency records has no key.
	Changes []*rkcyv1.Change
	// Rejected maps instance keys to the reason why the target rejected their rows. The changes of
	// these instances must be stored separately (see RejectedRow) instead of in their table. A
	// later successful write of an instance removes its rejected change.
	Rejected map[string]string
}

// RejectedRow is an instance whose row the target has rejected. The target keeps its latest change
// separately and uses that for loads, so the row itself may be out of date.
type RejectedRow struct {
	Concern string `json:"concern"`
	Key     string `json:"key"`
	Reason  string `json:"reason"`
	// Since is the time at which the first change was rejected.
	Since time.Time `json:"since"`
}

// String describes the instance and the reason.
func (p RejectedRow) String() string {
	return fmt.Sprintf("%s %q since %s: %s", p.Concern, p.Key, p.Since.UTC().Format(time.RFC3339), p.Reason)
}

// ErrStale means that the applied offset is not the one that the batch expects, because another
// writer has advanced it. The writer must load the offset again.
var ErrStale = errors.New("storage: another writer has advanced the applied offset")

// ErrPermanent is wrapped by errors that a retry cannot fix, such as a change that cannot be
// decoded.
var ErrPermanent = errors.New("storage: permanent failure")

// ErrRejected is wrapped by errors that a single row causes, such as a constraint violation. The
// writer sets that row aside. ErrRejected wraps ErrPermanent.
var ErrRejected error = rejectedError{}

type rejectedError struct{}

func (rejectedError) Error() string { return "storage: the target rejected a row" }
func (rejectedError) Unwrap() error { return ErrPermanent }

// ChangeError identifies a change that cannot be written. It wraps ErrPermanent.
type ChangeError struct {
	Partition Partition
	Key       string
	// Index is the position of the change in its batch.
	Index int
	// From and Next are the offsets of the batch.
	From, Next int64
	Err        error
}

// Error implements error.
func (e *ChangeError) Error() string {
	return fmt.Sprintf("change of %s %q (generation %d, partition %d, index %d in the batch at offsets %d to %d): %v",
		e.Partition.Concern, e.Key, e.Partition.Generation, e.Partition.Partition, e.Index, e.From, max(e.Next-1, e.From), e.Err)
}

// Unwrap returns the cause and ErrPermanent.
func (e *ChangeError) Unwrap() []error { return []error{e.Err, ErrPermanent} }

// Target is a database that stores instances. Implementations must be safe for concurrent use.
type Target interface {
	// Apply writes the changes and advances the applied offsets in one database transaction. It
	// returns ErrStale if an applied offset is not the one that its batch expects. An error that a
	// retry cannot fix wraps ErrPermanent, and is a *ChangeError if the change that caused it is
	// known.
	Apply(ctx context.Context, batches []Batch) error
	// AppliedOffsets returns the applied offset of each partition. It is the zero value for a
	// partition that has never been written.
	AppliedOffsets(ctx context.Context, partitions []Partition) (map[Partition]AppliedOffset, error)
	// RejectedRows returns the rejected rows, oldest first.
	RejectedRows(ctx context.Context) ([]RejectedRow, error)
	// RetryRejected tries to write the rejected rows, and returns those that are still rejected. It
	// writes the changes of one transaction together, because their rows may reference each other.
	RetryRejected(ctx context.Context) ([]RejectedRow, error)
}
