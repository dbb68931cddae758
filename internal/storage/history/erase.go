package history

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// termsPerQuery limits the terms that one query of an erasure searches for.
const termsPerQuery = 1000

// Naming calls fn for each recorded transaction that has called any of the instances.
// Unlike Search, it does not skip the responses that another response with the same transaction ID has
// superseded, so fn may be called more than once for a transaction.
func (t *Table) Naming(ctx context.Context, instances []Instance, fn func(id txn.ID, t *rkcyv1.Transaction, named []*rkcyv1.Step)) error {
	for some := range slices.Chunk(instances, termsPerQuery) {
		terms := termsOf(some, func(i Instance) int64 { return term(termInstance, i.Concern, i.Key) })
		named := func(s *rkcyv1.Step) bool { return slices.Contains(some, Instance{s.GetConcern(), s.GetKey()}) }
		var transactions []byte
		err := t.query(ctx, false, "SELECT records FROM rkcy_outcome WHERE terms && $1", []any{terms}, []any{&transactions}, func() error {
			return each(transactions, func(e entry, has []int64, response []byte) error {
				if !slices.ContainsFunc(has, func(t int64) bool { return slices.Contains(terms, t) }) {
					return nil
				}
				r, own, err := decode(response)
				if err != nil {
					return err
				}
				calls, err := txnstate.ResponseCalls(own, r)
				if steps := txnstate.Named(own, calls); err == nil && slices.ContainsFunc(steps, named) {
					fn(e.id, own, steps)
				}
				return err
			})
		})
		if err != nil {
			return fmt.Errorf("search the history: %w", err)
		}
	}
	return nil
}

// decode returns a response and the transaction in it, which may be empty.
func decode(response []byte) (*rkcyv1.Response, *rkcyv1.Transaction, error) {
	r, own := &rkcyv1.Response{}, &rkcyv1.Transaction{}
	if err := proto.Unmarshal(response, r); err != nil {
		return nil, nil, err
	}
	return r, own, proto.Unmarshal(r.GetTxn(), own)
}

// Erase removes the request, response, calls, caller and error text of the given transactions, and of the retries
// that received their responses. keys are the transactions' idempotency keys. It changes all records or none, and
// returns the number of keys whose stored response it has erased. If dryRun is true, it only counts them.
//
// Each record keeps its ID, time, request name, function name and outcome, which may be needed to release a lock. It
// also keeps its key and fingerprint, so that a retry does not run again.
func (t *Table) Erase(ctx context.Context, ids map[txn.ID]bool, keys []string, dryRun bool) (responses int, err error) {
	var terms, rows []int64
	for id := range ids {
		terms = append(terms, idTerm(id), term(termOriginal, id[:]))
	}
	keyTerms, _ := idempotency.Probe(keys)
	for column, all := range map[string][]int64{"terms": terms, "key_terms": keyTerms} {
		for some := range slices.Chunk(all, termsPerQuery) {
			var row int64
			err := t.query(ctx, false, "SELECT id FROM rkcy_outcome WHERE "+column+" && $1", []any{some}, []any{&row}, func() error {
				rows = append(rows, row)
				return nil
			})
			if err != nil {
				return 0, fmt.Errorf("search the history: %w", err)
			}
		}
	}
	x := eraser{ids: ids, keys: map[string]bool{}, dryRun: dryRun}
	err = pgx.BeginTxFunc(ctx, t.pool, pgx.TxOptions{IsoLevel: pgx.ReadCommitted}, func(tx pgx.Tx) error {
		for _, row := range set(rows) { // concurrent erasures lock rows in the same order
			if err := x.rewrite(ctx, tx, row); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return 0, fmt.Errorf("erase transactions from the history: %w", err)
	}
	return len(x.keys), nil
}

// eraser is the state of a call of Erase.
type eraser struct {
	ids    map[txn.ID]bool
	dryRun bool
	// keys collects the keys of the erased records.
	keys map[string]bool
}

// rewrite erases the wanted records in one row.
func (x *eraser) rewrite(ctx context.Context, tx pgx.Tx, row int64) error {
	var records []byte
	err := tx.QueryRow(ctx, "SELECT records FROM rkcy_outcome WHERE id = $1 FOR UPDATE", row).Scan(&records)
	if errors.Is(err, pgx.ErrNoRows) { // it has expired
		return nil
	}
	if err == nil {
		records, err = Unpack(records)
	}
	if err != nil {
		return err
	}
	var b, retries rowBuilder
	if err := idempotency.Each(records, func(e idempotency.Entry) error { return x.add(&b, &retries, e) }); err != nil || x.dryRun {
		return err
	}
	r := b.finish(false, new(bytes.Buffer))
	if _, err = tx.Exec(ctx, "UPDATE rkcy_outcome SET terms = $2, records = $3 WHERE id = $1", row, r.Terms,
		r.Records); err != nil || len(retries.entries) == 0 {
		return err
	}
	// A key names its caller, so it moves to a row that expires with the idempotency window.
	_, err = tx.Exec(ctx,
		`INSERT INTO rkcy_outcome (written, first, last, generation, partition, hashed, history, key_terms, hashes, terms, records)
SELECT written, first, last, generation, partition, hashed, false, key_terms, hashes, '{}', $2 FROM rkcy_outcome WHERE id = $1`,
		row, retries.finish(false, new(bytes.Buffer)).Records)
	return err
}

// add adds e to b, unless it must be erased. Of such a record, it adds what the history keeps to b, and what a retry
// needs to retries.
func (x *eraser) add(b, retries *rowBuilder, e idempotency.Entry) error {
	rec, err := e.Decode()
	if err != nil {
		return err
	}
	r := rec.GetOutcome()
	if !x.wants(r.GetTxnId()) && !x.wants(r.GetOriginalTxnId()) {
		return b.add(e.Raw, e.Outcome)
	}
	if r.GetEndedMs() != 0 {
		outcome, err := erased(e.Outcome)
		if err == nil {
			err = b.addRecord(&rkcyv1.IdempotencyRecord{Outcome: outcome})
		}
		if err != nil {
			return err
		}
	}
	if rec.GetKey() == "" {
		return nil
	}
	x.keys[rec.GetKey()] = true
	rec.TxnId, rec.Outcome = nil, erasedReply(r)
	return retries.addRecord(rec)
}

func (x *eraser) wants(id []byte) bool { return len(id) == len(txn.ID{}) && x.ids[txn.ID(id)] }

func (b *rowBuilder) addRecord(rec *rkcyv1.IdempotencyRecord) error {
	raw, err := proto.Marshal(rec)
	if err != nil {
		return err
	}
	outcome, err := proto.Marshal(rec.GetOutcome())
	if err != nil {
		return err
	}
	return b.add(raw, outcome)
}

// erased returns what remains of a serialized outcome record.
func erased(response []byte) (*rkcyv1.Response, error) {
	r, own, err := decode(response)
	if err != nil {
		return nil, err
	}
	r = logreader.Erased(r)
	r.Txn, err = proto.Marshal(&rkcyv1.Transaction{
		Id: own.GetId(), SubmitTimeMs: own.GetSubmitTimeMs(), Mode: own.GetMode(), Request: own.GetRequest(),
		Call: &rkcyv1.Step{Function: own.GetCall().GetFunction()}, EffectiveTimeMs: own.GetEffectiveTimeMs(),
	})
	return r, err
}

// erasedReply returns the response that a retry gets after an erasure. A success becomes an error, because the caller
// would mistake the erased result for an empty one.
func erasedReply(r *rkcyv1.Response) *rkcyv1.Response {
	r = logreader.Erased(r)
	r.EndedMs = 0
	if r.GetError() == nil {
		r.Error = txnstate.ErrorToProto(txn.Errorf(errcode.FailedPrecondition, "the request took effect, but its response has been erased").
			With(errdetail.Outcome, errdetail.OutcomeKept))

	}
	return r
}
