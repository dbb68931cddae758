package history

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Write stores the responses in the given records, with the records' times as end times.
func (t *Table) Write(ctx context.Context, records ...logrecord.Record) error {
	var b idempotency.Builder
	var blocks []*rkcyv1.OutcomeBlock
	for i, r := range records {
		w := codec.Writer{Bytes: slices.Clip(r.Value)}
		w.Number(responseEnded>>3, uint64(r.Time.UnixMilli()))
		b.Add(idempotency.Digest{}, nil, w.Bytes)
		if b.Full() || i == len(records)-1 {
			blocks = append(blocks, b.Finish(r.Time.UnixMilli()))
			blocks[len(blocks)-1].History = true
		}
	}
	rows, err := Rows(blocks, new(bytes.Buffer))
	for _, r := range rows {
		_, failed := t.pool.Exec(ctx,
			`INSERT INTO rkcy_outcome (generation, partition, hashed, history, key_terms, hashes, first, last, terms, records)
VALUES (0, 0, false, true, '{}', '{}', $1, $2, $3, $4)`, r.First, r.Last, r.Terms, r.Records)
		err = errors.Join(err, failed)
	}
	return err
}

// Plan returns PostgreSQL's plan for a query.
func (t *Table) Plan(ctx context.Context, q Query) (string, error) {
	where, args := having(q.terms())
	var plan, line string
	err := t.query(ctx, false, "EXPLAIN SELECT id FROM rkcy_outcome WHERE "+strings.Join(where, " AND "), args, []any{&line}, func() error {
		plan += line + "\n"
		return nil
	})
	return plan, err
}

// IDAt returns a transaction ID with the given timestamp.
func IDAt(at time.Time, number int) txn.ID {
	id := txn.NewID()
	for i := range 6 {
		id[i] = byte(at.UnixMilli() >> (40 - 8*i))
	}
	for i := range 6 {
		id[15-i] = byte(number >> (8 * i))
	}
	return id
}

// Find returns the entry that is a transaction's outcome. ok is false if there is none.
func (t *Table) Find(ctx context.Context, id txn.ID) (found Ended, ok bool, err error) {
	o := &logreader.Outcome{}
	if err := t.AddResponses(ctx, map[txn.ID]*logreader.Outcome{id: o}); err != nil || o.Response == nil {
		return found, false, err
	}
	found, err = newEnded(Place{o.Time, id}, o.Response)
	return found, true, err
}
