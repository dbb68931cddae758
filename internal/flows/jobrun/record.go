// Package jobrun runs the jobs of package job. A Driver reads keys from the database and submits batches, and a
// transaction function applies each batch together with the job's cursor. See docs/design/flows.md#bulk-jobs.
//
// The package must not depend on Kafka or PostgreSQL, because concerntest uses it.
package jobrun

import (
	"cmp"
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/column"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	jobv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/job/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ConcernName is the name of the Concern, and of the table, that holds the state of all jobs.
const ConcernName = "rkcy_job"

// Concern returns the definition of that Concern.
func Concern() rkcyimpl.Concern {
	empty := func() proto.Message { return newRecord() }
	codec := column.NewCodec(empty, 1, 2, 3)
	return rkcyimpl.Concern{
		Name: ConcernName, New: empty,
		KeyOf: func(m proto.Message) string { return m.(*jobv1.Record).GetId() },
		Mapping: rkcyimpl.Mapping{
			Concern: ConcernName, Table: ConcernName, New: empty, Encode: codec.Encode, Decode: codec.Decode,
			Columns: []rkcyimpl.Column{
				{Name: "id", Type: column.Text, Key: true}, {Name: "job", Type: column.JSONB},
				{Name: "failure", Type: column.JSONB},
			},
		},
	}
}

func newRecord() *jobv1.Record { return &jobv1.Record{} }

func readRecord(id string) txn.TypedStep[*jobv1.Record] {
	return rkcyimpl.NewStep(ConcernName, id, txn.CommandRead, rkcyv1.Access_ACCESS_READ, nil, newRecord)
}

func writeRecord(tx txn.Tx, r *jobv1.Record) {
	payload := rkcyimpl.UpdatePayload(r, txn.AllFields)
	txn.Call(tx, rkcyimpl.NewStep(ConcernName, r.GetId(), txn.CommandUpsert, rkcyv1.Access_ACCESS_WRITE, payload, newRecord))
}

func failureID(name string, number uint64) string { return fmt.Sprintf("%s/%d", name, number) }

// stateOf returns the state of a job, given the result of reading its record.
func stateOf(name string, r *jobv1.Record, err error) (*jobv1.Job, error) {
	if txn.CodeOf(err) == errcode.NotFound {
		err = nil
	}
	return cmp.Or(r.GetJob(), &jobv1.Job{Name: name}), err
}

// Read returns the current state of a job.
func Read(ctx context.Context, runner txn.Runner, name string) (*jobv1.Job, error) {
	r, err := txn.Do(ctx, runner, readRecord(name))
	return stateOf(name, r, err)
}

// Failures calls each for the failures of a job in the given state.
func Failures(ctx context.Context, runner txn.Runner, state *jobv1.Job, each func(*jobv1.Failure)) error {
	err := readFailures(ctx, runner, state.GetName(), 0, state.GetFailed(), each)
	if err != nil || !state.GetRetrying() {
		return err
	}
	return readFailures(ctx, runner, state.GetName(), state.GetScanned(), state.GetTotal(), each) // not yet retried
}

// readFailures calls each for the failures whose numbers are above after, and at most last.
func readFailures(ctx context.Context, runner txn.Runner, name string, after, last uint64, each func(*jobv1.Failure)) error {
	for number := after + 1; number <= last; number++ {
		r, err := txn.Do(ctx, runner, readRecord(failureID(name, number)))
		if err != nil {
			return err
		}
		each(r.GetFailure())
	}
	return nil
}
