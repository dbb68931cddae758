package idempotency

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// rowBytes is the size at which a row is full. A lookup transfers whole rows.
const rowBytes = 64 << 10

// A Row is a database row that stores several consecutive blocks. Writing one row per idempotency
// record would put more load on the database than the transactions themselves.
type Row struct {
	// Terms are the values under which the row is indexed, sorted: first key hashes, which are
	// negative, and then time intervals.
	Terms []int64
	// Hashes lists the hash of every key in the row.
	Hashes []int64
	// Blocks contains the serialized blocks, each preceded by its length.
	Blocks []byte
}

// Rows packs the idempotency blocks in changes into database rows. It ignores all other changes.
func Rows(changes []*rkcyv1.Change) ([]Row, error) {
	var rows []Row
	for _, c := range changes {
		block := c.GetIdempotency()
		if block == nil {
			continue
		}
		if len(rows) == 0 || len(rows[len(rows)-1].Blocks) >= rowBytes {
			rows = append(rows, Row{})
		}
		r := &rows[len(rows)-1]
		r.Terms = append(r.Terms, block.GetTerms()...)
		for i := range Count(block) {
			r.Hashes = append(r.Hashes, digestAt(block, i).Hash())
		}
		var err error
		if r.Blocks, err = appendBlock(r.Blocks, block); err != nil {
			return nil, err
		}
	}
	for i := range rows {
		slices.Sort(rows[i].Terms)
		rows[i].Terms = slices.Compact(rows[i].Terms)
	}
	return rows, nil
}

// appendBlock appends a block to the Blocks of a row.
func appendBlock(blocks []byte, block *rkcyv1.IdempotencyBlock) ([]byte, error) {
	stored := &rkcyv1.IdempotencyBlock{Digests: block.GetDigests(), Entries: block.GetEntries()}
	blocks = protowire.AppendVarint(blocks, uint64(proto.Size(stored))) //nolint:gosec // the value is never negative
	return proto.MarshalOptions{}.MarshalAppend(blocks, stored)
}

// EditOutcomes calls edit for each record in blocks, the Blocks field of a row. If edit returns a
// non-nil response, that response replaces the record's outcome. EditOutcomes returns the re-encoded
// blocks and the number of replaced outcomes. The keys do not change, so the row's Terms and Hashes
// stay valid.
func EditOutcomes(blocks []byte, edit func(*rkcyv1.IdempotencyRecord) *rkcyv1.Response) (edited []byte, n int, err error) {
	var records []*rkcyv1.IdempotencyRecord
	if err := readRow(blocks, func(Digest) bool { return true }, func(en *rkcyv1.IdempotencyRecord) { records = append(records, en) }); err != nil {
		return nil, 0, err
	}
	var b Builder
	for i, en := range records {
		if outcome := edit(en); outcome != nil {
			en.Outcome = outcome
			n++
		}
		if err := b.Add(DigestOf(en.GetKey()), en); err != nil {
			return nil, 0, err
		}
		if b.Full() || i == len(records)-1 {
			if edited, err = appendBlock(edited, b.Finish(0, 0)); err != nil {
				return nil, 0, err
			}
		}
	}
	return edited, n, nil
}

// ExtendWithRow widens b to cover the keys of a row. row.Terms must be set; row.Blocks is needed only if any
// term is a key hash. If a key is indexed by hash and its timestamp is after nowMs, it widens b's range of
// future timestamps instead of raising b.HorizonMs (see aheadMs).
func ExtendWithRow(b *rkcyv1.IdempotencyBounds, row Row, nowMs int64) error {
	if len(row.Terms) == 0 {
		return nil
	}
	if last := row.Terms[len(row.Terms)-1]; last >= 0 {
		Extend(b, &rkcyv1.IdempotencyBounds{HorizonMs: (last+1)<<termShift - 1})
	}
	if row.Terms[0] >= 0 {
		return nil
	}
	b.Filtered = true
	return readRow(row.Blocks, func(Digest) bool { return true }, func(en *rkcyv1.IdempotencyRecord) {
		switch ms, dated := Timestamp(en.GetKey()); {
		case !dated:
		case ms > nowMs:
			Extend(b, &rkcyv1.IdempotencyBounds{FutureMinMs: ms, FutureMaxMs: ms})
		default:
			Extend(b, &rkcyv1.IdempotencyBounds{HorizonMs: ms})
		}
	})
}

// A Search extracts the records for a set of keys from database rows.
type Search struct {
	// Found maps keys to their records. If a key has several records, the last one read wins.
	Found  map[string]*rkcyv1.IdempotencyRecord
	wanted map[Digest]bool
}

// NewSearch returns a search for keys.
func NewSearch(keys []string) *Search {
	s := &Search{Found: map[string]*rkcyv1.IdempotencyRecord{}, wanted: make(map[Digest]bool, len(keys))}
	for _, key := range keys {
		s.wanted[DigestOf(key)] = true
	}
	return s
}

// Read searches the Blocks of a row.
func (s *Search) Read(blocks []byte) error {
	return readRow(blocks, func(d Digest) bool { return s.wanted[d] }, func(en *rkcyv1.IdempotencyRecord) { s.Found[en.GetKey()] = en })
}

// readRow decodes blocks, the Blocks field of a Row, and calls the found callback for each record whose digest
// satisfies the wanted predicate.
func readRow(blocks []byte, wanted func(Digest) bool, found func(*rkcyv1.IdempotencyRecord)) error {
	for len(blocks) > 0 {
		raw, n := protowire.ConsumeBytes(blocks)
		if n < 0 {
			return fmt.Errorf("corrupt row of idempotency records: %w", protowire.ParseError(n))
		}
		blocks = blocks[n:]
		block := &rkcyv1.IdempotencyBlock{}
		if err := proto.Unmarshal(raw, block); err != nil {
			return fmt.Errorf("corrupt row of idempotency records: %w", err)
		}
		if err := read(block, wanted, found); err != nil {
			return err
		}
	}
	return nil
}
