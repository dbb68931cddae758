package idempotency

import (
	"slices"
	"time"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A Table keeps blocks in memory, for tests that have no database. The zero value
// is ready to use. It is not safe for concurrent use.
type Table struct{ rows []tableRow }

type tableRow struct {
	block      *rkcyv1.OutcomeBlock
	generation uint32
	partition  int32
	written    time.Time
}

// Insert stores the blocks that a partition's changes contain. It ignores all other changes.
func (t *Table) Insert(generation uint32, partition int32, changes []*rkcyv1.Change, now time.Time) {
	for _, c := range changes {
		if Count(c.GetOutcomes()) > 0 {
			t.rows = append(t.rows, tableRow{c.GetOutcomes(), generation, partition, now})
		}
	}
}

// Load returns the records of keys that were written after since.
func (t *Table) Load(keys []string, since time.Time) (map[string]*rkcyv1.IdempotencyRecord, error) {
	terms, hashes := Probe(keys)
	overlap := func(a, b []int64) bool {
		return slices.ContainsFunc(a, func(n int64) bool { return slices.Contains(b, n) })
	}
	search := NewSearch(keys...)
	for _, r := range t.rows {
		if r.written.After(since) && overlap(r.block.GetTerms(), terms) && overlap(Hashes(nil, r.block), hashes) {
			entries, err := Decompress(nil, r.block)
			if err == nil {
				err = search.Read(entries)
			}
			if err != nil {
				return nil, err
			}
		}
	}
	return search.Found, nil
}

// Scan calls the add callback with the index terms of every row that can contain idempotency keys
// of the given partition. That includes the rows of other generations, in which keys were partitioned
// differently. It omits those that were written more than ExpiryMargin before since.
func (t *Table) Scan(generation uint32, partition int32, since time.Time, add func(terms []int64)) {
	for _, r := range t.rows {
		if r.written.After(since.Add(-ExpiryMargin)) && (r.generation != generation || r.partition == partition) {
			add(r.block.GetTerms())
		}
	}
}
