package pg

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/history"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	outcomeTable = "rkcy_outcome"

	insertOutcomes = `INSERT INTO ` + outcomeTable +
		` (generation, partition, hashed, history, first, last, key_terms, hashes, terms, records)
VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10)`
	// Only the database's clock decides which keys have expired. A row without keys also stays for the window, because
	// an erasure needs its records to find the copies in other rows.
	deleteOutcomes = `DELETE FROM ` + outcomeTable + ` WHERE id = ANY(ARRAY(SELECT id FROM ` + outcomeTable + `
WHERE written < now() - $1::interval AND (NOT history OR last < $2) LIMIT $3 FOR UPDATE SKIP LOCKED))`
	// beginKeys disables sequential scans, because a plan that was cached while the table was small
	// would keep scanning it as it grows. SelectKeys phrases its condition on the "written" column
	// so that the planner cannot choose that column's index.
	beginKeys  = `SELECT now() - $1::interval, ` + pgtable.NoSeqScan
	selectKeys = `SELECT records FROM ` + outcomeTable +
		` WHERE key_terms && $1 AND hashes && $2 AND now() - written < $3::interval ORDER BY id + 0`
	// The history keeps rows for much longer than the window, and a filter is sized for the keys of one window.
	scanKeys = `SELECT key_terms FROM ` + outcomeTable + `
WHERE hashed AND (generation <> $1 OR partition = $2) AND written >= now() - $3::interval`
)

// rowKind identifies the blocks that may share a row. A processor loads the key hashes of its own partition, so the
// partition matters only if hashed is true.
type rowKind struct {
	hashed, history bool
	generation      uint32
	partition       int32
}

// queueOutcomes adds the statements that store the batches' outcome records. Their arguments refer to memory.
func queueOutcomes(work *pgx.Batch, batches []storageapi.Batch, memory *bytes.Buffer) error {
	var kinds []rowKind
	blocks := map[rowKind][]*rkcyv1.OutcomeBlock{}
	for _, b := range batches {
		for _, c := range b.Changes {
			block := c.GetOutcomes()
			if block == nil {
				continue
			}
			kind := rowKind{history: block.GetHistory()}
			if slices.ContainsFunc(block.GetTerms(), func(term int64) bool { return term < 0 }) {
				kind.hashed, kind.generation, kind.partition = true, b.Partition.Generation, b.Partition.Partition
			}
			if blocks[kind] == nil {
				kinds = append(kinds, kind)
			}
			blocks[kind] = append(blocks[kind], block)
		}
	}
	numbers := func(list []int64) *pgtable.Array {
		return pgtable.Int8Array(len(list), func(i int) int64 { return list[i] })
	}
	for _, kind := range kinds {
		slices.SortStableFunc(blocks[kind], func(a, b *rkcyv1.OutcomeBlock) int { return cmp.Compare(a.GetTimeMs(), b.GetTimeMs()) })
		rows, err := history.Rows(blocks[kind], memory)
		if err != nil {
			return fmt.Errorf("postgres: %w: %w", storageapi.ErrPermanent, err)
		}
		for _, r := range rows {
			work.Queue(insertOutcomes, int64(kind.generation), kind.partition, kind.hashed, kind.history, r.First, r.Last,
				numbers(r.KeyTerms), numbers(r.Hashes), numbers(r.Terms), r.Records)
		}
	}
	return nil
}

// LoadKeys returns the idempotency records of the given keys, omitting records older than the
// window. It also returns the start of the window according to the database's clock. It returns the
// same errors as Load.
func (l *loader) LoadKeys(
	ctx context.Context, keys []string, window time.Duration,
) (found map[string]*rkcyv1.IdempotencyRecord, since time.Time, err error) {
	terms, hashes := idempotency.Probe(keys)
	err = l.guarded(ctx, outcomeTable, func(ctx context.Context) error {
		search := idempotency.NewSearch(keys...)
		work := &pgx.Batch{}
		l.binding.QueueCheck(work, l.releases.own)
		work.Queue(beginKeys, window).QueryRow(func(row pgx.Row) error { return row.Scan(&since, nil, nil) })
		work.Queue(selectKeys, terms, hashes, window).Query(func(rows pgx.Rows) error {
			var records []byte
			_, err := pgx.ForEachRow(rows, []any{&records}, func() error {
				entries, err := history.Unpack(records)
				if err == nil {
					err = search.Read(entries)
				}
				if err != nil {
					return txn.Errorf(errcode.DataLoss, "table %s: %w", outcomeTable, err)
				}
				return nil
			})
			return err
		})
		found = search.Found
		return l.conns.pool.SendBatch(ctx, work).Close()
	})
	if err != nil {
		return nil, time.Time{}, err
	}
	return found, since, nil
}

// ScanKeys supplies the data from which a processor rebuilds a partition's Bloom filter of idempotency keys. It
// calls add with the index terms of each row, that is, the values under which the row is indexed; add must not
// retain them. It reads only the rows that have keys without a UUIDv7 timestamp, which are indexed by their hash.
// Of these, it reads the unexpired rows of the given partition, and of other generations, whose partition count may
// differ.
func (t *Target) ScanKeys(
	ctx context.Context, generation uint32, partition int32, window time.Duration, add func(terms []int64),
) error {
	if err := t.keyScans.Acquire(ctx, 1); err != nil {
		return fmt.Errorf("postgres: scan %s: %w", outcomeTable, err)
	}
	defer t.keyScans.Release(1)
	work := &pgx.Batch{}
	t.QueueCheck(work, t.releases.own)
	work.Queue(scanKeys, int64(generation), partition, window+idempotency.ExpiryMargin).Query(func(rows pgx.Rows) error {
		var terms []int64
		_, err := pgx.ForEachRow(rows, []any{&terms}, func() error {
			add(terms)
			return nil
		})
		return err
	})
	err := t.pool.SendBatch(ctx, work).Close()
	if err != nil && !errors.Is(err, context.Canceled) {
		return fmt.Errorf("postgres: scan %s: %w", outcomeTable, pgclient.Describe(err))
	}
	return err
}
