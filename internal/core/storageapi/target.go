package storageapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Partition identifies a partition of a Concern's storage topic.
type Partition struct {
	Concern string
	// Generation starts at 1, and increases when the Concern is repartitioned.
	Generation uint32
	Partition  int32
}

// Compare orders partitions by Concern, generation and number.
func (p Partition) Compare(other Partition) int {
	return cmp.Or(strings.Compare(p.Concern, other.Concern), cmp.Compare(p.Generation, other.Generation),
		cmp.Compare(p.Partition, other.Partition))
}

// AppliedOffset is the point in a partition before which a target has every change. The target may
// have some later changes as well.
type AppliedOffset struct {
	// Next is the offset at which to resume reading.
	Next int64
	// Number is the sequence number of the last change before that point, or 0 if there is none.
	Number uint64
}

// Log identifies the topics of one platform on one Kafka cluster.
type Log struct {
	Platform, Environment string
	// ID is chosen at random when the platform is first published, and again when it is recovered.
	ID string
}

// String describes the log.
func (l Log) String() string {
	return fmt.Sprintf("platform %s in %s (log %s)", l.Platform, l.Environment, l.ID)
}

// Position describes which part of which log a target contains. The zero value belongs to a target
// that has never been written.
type Position struct {
	// Log is the log that the target is bound to. If it is zero, the next update binds the target.
	Log Log
	// CutNumber is the first cut number whose transactions the target lacks. The target has all changes of
	// all earlier cut numbers. Cut numbers are ticks of a logical clock: all changes of a transaction
	// belong to the same cut number, so the target holds only whole transactions.
	CutNumber uint64
	// Time is when CutNumber began, according to the clock of a processor.
	Time time.Time
	// Frontier is the state from which a storage worker resumes. It is opaque to the target.
	Frontier []byte
	// Diverged, if not empty, explains why the log no longer matches the target's contents. Such a
	// target accepts no updates and serves no loads.
	Diverged string
	// Applied holds the applied offsets. A partition that has never been written is absent.
	Applied map[Partition]AppliedOffset
	// Indexes holds the marks of the indexes, by name. An update ignores it.
	Indexes map[string]IndexMark
}

// RecoverRemedy tells an operator how to continue when a database is ahead of its log.
const RecoverRemedy = `stop all processes and run "log recover" to start a new log from the database`

// Check returns an error with errcode.FailedPrecondition if the target is bound to another log, or
// has diverged from this one. The error names the remedy.
func (p Position) Check(log Log) error {
	switch {
	case p.Log == Log{} || p.Log == log && p.Diverged == "":
		return nil
	case p.Log == log:
		return txn.Errorf(errcode.FailedPrecondition, "the database has diverged from the log: %s", p.Diverged)
	case p.Log.Platform != log.Platform || p.Log.Environment != log.Environment:
		return txn.Errorf(errcode.FailedPrecondition, "the database belongs to %v, not to %v; "+
			"correct its address or, if it is a copy for this platform, run \"log recover --clone\"", p.Log, log)
	}
	return txn.Errorf(errcode.FailedPrecondition,
		"the database was written from log %s, but the brokers have log %s: they were wiped, or are the wrong cluster; "+
			"correct their address, or %s", p.Log.ID, log.ID, RecoverRemedy)
}

// Unfinished returns the partitions of a Concern's retired generations that have changes which the target lacks.
func (p Position) Unfinished(c *rkcyv1.ConcernConfig) (partitions []Partition) {
	for _, r := range c.GetRetired() {
		for i, end := range r.GetStorageEnds() {
			of := Partition{Concern: c.GetName(), Generation: r.GetGeneration(), Partition: int32(i)}
			if p.Applied[of].Next < end {
				partitions = append(partitions, of)
			}
		}
	}
	return partitions
}

// Update takes a target from one consistent state to the next.
type Update struct {
	// From is the cut number that the target must have before the update.
	From uint64
	// To is the position after the update. Its Applied map lists only the offsets that change.
	To Position
	// Batches holds the changes. The batches of a Concern are ordered by generation.
	Batches []Batch
	// Indexes, if not nil, advances the marks of the indexes.
	Indexes *IndexPhases
}

// Batch holds changes from one partition.
type Batch struct {
	Partition Partition
	// Changes lists the changes. If an instance has several, the last one wins. An entry without a key
	// does not change an instance. It carries either idempotency records or an rkcyv1.Pending record,
	// which is the point from which a recovery resumes a retry, a running saga, or a scheduled call. An
	// Update has at most one Pending record per transaction, or per name of a scheduled call.
	Changes []*rkcyv1.Change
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

// ErrStale means that a target's position is not the one that an update expects: another writer has
// advanced it, or the database was restored. The writer must load the position again.
var ErrStale = errors.New("storage: the position of the target has changed")

// ErrPermanent is wrapped by errors that a retry cannot fix, such as a change of a Concern that has
// no mapping.
var ErrPermanent = errors.New("storage: permanent failure")

// ErrTooManyRejected means that an update would leave more rejected rows than the target keeps. It wraps ErrPermanent,
// but an update to a later position succeeds if its changes delete or correct enough of the instances.
var ErrTooManyRejected = fmt.Errorf("%w: too many rejected rows", ErrPermanent)

// Target is a database that stores instances. Implementations must be safe for concurrent use.
type Target interface {
	// Apply writes the changes and the new position in one database transaction. It returns ErrStale
	// if the target is at another cut number, is bound to another log, or has diverged. An error that
	// a retry cannot fix wraps ErrPermanent.
	//
	// A change whose row the database rejects, for example because it violates a constraint, does not
	// fail the update. It is stored as a RejectedRow until a retry or a later change succeeds.
	Apply(ctx context.Context, u Update) error
	// Position returns the target's position.
	Position(ctx context.Context) (Position, error)
	// RejectedRows returns the rejected rows, oldest first.
	RejectedRows(ctx context.Context) ([]RejectedRow, error)
	// RetryRejected tries to write the rejected rows, and returns those that are still rejected. Rows
	// that reference each other are written together.
	RetryRejected(ctx context.Context) ([]RejectedRow, error)
}
