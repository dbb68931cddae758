package idempotency

import (
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Field numbers of rkcyv1.IdempotencyRecord.
const fieldKey, fieldOutcome = 1, 5

// An Entry is a serialized record in a block or a database row. Its slices refer to the memory that it was read from.
type Entry struct {
	// Raw is the rkcyv1.IdempotencyRecord.
	Raw []byte
	// Key is empty if no retry needs the record.
	Key []byte
	// Outcome is the rkcyv1.Response.
	Outcome []byte
}

// TxnID returns the ID of the record's transaction, which is the first field of the outcome.
func (e Entry) TxnID() []byte {
	if len(e.Outcome) == 0 {
		return nil
	}
	id, _ := protowire.ConsumeBytes(e.Outcome[1:])
	return id
}

// Decode returns the record.
func (e Entry) Decode() (*rkcyv1.IdempotencyRecord, error) {
	rec := &rkcyv1.IdempotencyRecord{}
	if err := codec.Unmarshal(e.Raw, rec); err != nil {
		return nil, fmt.Errorf("corrupt outcome record: %w", err)
	}
	rec.TxnId = rec.GetOutcome().GetTxnId()
	return rec, nil
}

// Each calls fn for each of the entries, which are serialized records that are each preceded by their length.
func Each(entries []byte, fn func(Entry) error) error {
	for len(entries) > 0 {
		raw, n := protowire.ConsumeBytes(entries)
		if n < 0 {
			return fmt.Errorf("corrupt outcome records: %w", protowire.ParseError(n))
		}
		entries = entries[n:]
		e := Entry{Raw: raw}
		for i := 0; i < len(raw); {
			tag, start, end := codec.FieldAt(wire.View(raw), i)
			switch tag {
			case 0:
				return fmt.Errorf("corrupt outcome record: %w", codec.ErrMalformed)
			case fieldKey<<3 | codec.Delimited:
				e.Key = raw[start:end:end]
			case fieldOutcome<<3 | codec.Delimited:
				e.Outcome = raw[start:end:end]
			}
			i = end
		}
		if err := fn(e); err != nil {
			return err
		}
	}
	return nil
}

// StripDetails turns an outcome record into a reply.
func StripDetails(r *rkcyv1.Response) { r.Txn, r.Calls, r.Outline, r.EndedMs = nil, nil, false, 0 }

// A Search extracts the records of a set of keys from entries.
type Search struct {
	// Found maps keys to their records. A key has several records if a request was redriven, and the last run wins.
	Found  map[string]*rkcyv1.IdempotencyRecord
	wanted map[string]bool
}

// NewSearch returns a search for keys.
func NewSearch(keys ...string) *Search {
	s := &Search{Found: map[string]*rkcyv1.IdempotencyRecord{}, wanted: make(map[string]bool, len(keys))}
	for _, key := range keys {
		s.wanted[key] = true
	}
	return s
}

// Read searches entries; see Each. The outcomes that it finds are replies, without the details that only the history needs.
func (s *Search) Read(entries []byte) error {
	return Each(entries, func(e Entry) error {
		if len(e.Key) == 0 || !s.wanted[string(e.Key)] {
			return nil
		}
		rec, err := e.Decode()
		if err != nil {
			return err
		}
		if r := rec.GetOutcome(); r != nil {
			StripDetails(r)
		}
		if rec.GetRedrive() >= s.Found[rec.GetKey()].GetRedrive() { // the rows come in any order
			s.Found[rec.GetKey()] = rec
		}
		return nil
	})
}

// ExtendWithRow widens b to cover the keys of a database row, given the sorted terms of its blocks. entries are needed
// only if any term is a key hash. If a key is indexed by hash and its timestamp is after nowMs, it widens b's range of
// future timestamps instead of raising b.HorizonMs (see aheadMs).
func ExtendWithRow(b *rkcyv1.IdempotencyBounds, terms []int64, entries []byte, nowMs int64) error {
	if len(terms) == 0 {
		return nil
	}
	// Terms for times are not negative, so they sort last. A term stands for an interval, whose end bounds its keys.
	if last := terms[len(terms)-1]; last >= 0 {
		Extend(b, &rkcyv1.IdempotencyBounds{HorizonMs: (last+1)<<termShift - 1})
	}
	if terms[0] >= 0 { // no key is indexed by its hash
		return nil
	}
	b.Filtered = true
	return Each(entries, func(e Entry) error {
		switch ms, dated := Timestamp(string(e.Key)); {
		case !dated: // the filter covers it
		case ms > nowMs:
			Extend(b, &rkcyv1.IdempotencyBounds{FutureMinMs: ms, FutureMaxMs: ms})
		default:
			Extend(b, &rkcyv1.IdempotencyBounds{HorizonMs: ms})
		}
		return nil
	})
}
