package idempotency

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/klauspost/compress/s2"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/record/wire"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// blockBytes is the uncompressed size at which a block is full. Reading one
	// record decompresses its whole block.
	blockBytes = 64 << 10
	// aheadMs is how far in the future a key's timestamp may be and still raise the horizon. The
	// horizon is the newest timestamp among the stored keys, so a key with a later timestamp needs
	// no database lookup. If the horizon moved into the future, every new key would need one.
	aheadMs = 1000
	// behindMs is the maximum age of a key that is indexed by its timestamp; older keys are indexed
	// by their hash. This limits the number of rows that share an index term.
	behindMs = 60_000
)

// A Builder collects the records of one block. The zero value is ready to use.
type Builder struct {
	entries []byte // serialized rkcyv1.IdempotencyRecord messages, each preceded by its length
	digests []byte
	times   []int64 // timestamp of each key, or 0
	scratch []byte
}

// Len returns the number of records.
func (b *Builder) Len() int { return len(b.times) }

// Full reports whether the block should be finished.
func (b *Builder) Full() bool { return len(b.entries) >= blockBytes }

// Add appends a record. d must be the digest of its key.
func (b *Builder) Add(d Digest, en *rkcyv1.IdempotencyRecord) error {
	w := wire.Writer{Bytes: b.scratch[:0]}
	w.Text(1, en.GetKey())
	w.Data(2, en.GetFingerprint())
	w.Data(3, en.GetTxnId())
	start := w.Begin(5)
	var err error
	if en.GetOutcome().GetError() != nil { // sort the error's details, so that the compressed size is deterministic
		w.Bytes, err = proto.MarshalOptions{Deterministic: true}.MarshalAppend(w.Bytes, en.GetOutcome())
	} else {
		w.Bytes, err = wire.AppendResponse(w.Bytes, en.GetOutcome())
	}
	if err != nil {
		return fmt.Errorf("idempotency record %q: %w", en.GetKey(), err)
	}
	w.End(start)
	w.Data(12, en.GetSignature())
	w.Number(20, uint64(en.GetRedrive()))
	b.scratch, b.entries = w.Bytes, protowire.AppendBytes(b.entries, w.Bytes)
	ms, ok := Timestamp(en.GetKey())
	if !ok {
		ms = 0
	}
	b.digests, b.times = append(b.digests, d[:]...), append(b.times, ms)
	return nil
}

// Finish returns the block and resets b.
func (b *Builder) Finish(nowMs, windowMs int64) *rkcyv1.IdempotencyBlock {
	bounds := &rkcyv1.IdempotencyBounds{}
	var terms []int64
	for i, ms := range b.times {
		term := Digest(b.digests[i*digestSize:]).Hash()
		switch {
		case ms == 0:
			bounds.Filtered = true
		case ms > nowMs+aheadMs:
			Extend(bounds, &rkcyv1.IdempotencyBounds{Filtered: true, FutureMinMs: ms, FutureMaxMs: ms})
		default:
			bounds.HorizonMs = max(bounds.HorizonMs, ms)
			if ms >= nowMs-behindMs {
				term = timeTerm(ms)
			}
		}
		if len(terms) == 0 || terms[len(terms)-1] != term {
			terms = append(terms, term)
		}
	}
	b.scratch = s2.Encode(b.scratch[:cap(b.scratch)], b.entries)
	block := &rkcyv1.IdempotencyBlock{
		Digests: slices.Clone(b.digests), Entries: slices.Clone(b.scratch), Terms: terms, Bounds: bounds, TimeMs: nowMs, WindowMs: windowMs,
	}
	b.entries, b.digests, b.times = b.entries[:0], b.digests[:0], b.times[:0]
	return block
}

// Extend merges other into b. Both summarize the timestamps of a set of idempotency keys; afterwards, b
// summarizes the keys of both sets.
func Extend(b, other *rkcyv1.IdempotencyBounds) {
	b.Filtered = b.GetFiltered() || other.GetFiltered()
	b.HorizonMs = max(b.GetHorizonMs(), other.GetHorizonMs())
	if from := other.GetFutureMinMs(); from != 0 {
		b.FutureMinMs, b.FutureMaxMs = min(cmp.Or(b.GetFutureMinMs(), from), from), max(b.GetFutureMaxMs(), other.GetFutureMaxMs())
	}
	if b.GetFutureMaxMs() <= b.GetHorizonMs() {
		b.FutureMinMs, b.FutureMaxMs = 0, 0
	}
}

// Count returns the number of records in a block.
func Count(block *rkcyv1.IdempotencyBlock) int { return len(block.GetDigests()) / digestSize }

func digestAt(block *rkcyv1.IdempotencyBlock, i int) Digest {
	return Digest(block.GetDigests()[i*digestSize:])
}

// Entries returns the records of a block.
func Entries(block *rkcyv1.IdempotencyBlock) ([]*rkcyv1.IdempotencyRecord, error) {
	out := make([]*rkcyv1.IdempotencyRecord, 0, Count(block))
	err := read(block, func(Digest) bool { return true }, func(en *rkcyv1.IdempotencyRecord) { out = append(out, en) })
	return out, err
}

// read calls the found callback for each record whose digest satisfies the wanted predicate. It
// decompresses the block only if a digest matches.
func read(block *rkcyv1.IdempotencyBlock, wanted func(Digest) bool, found func(*rkcyv1.IdempotencyRecord)) (err error) {
	var entries []byte
	for i := range Count(block) {
		d := digestAt(block, i)
		if !wanted(d) {
			continue
		}
		if entries == nil {
			if entries, err = s2.Decode(nil, block.GetEntries()); err != nil {
				return fmt.Errorf("corrupt block of idempotency records: %w", err)
			}
		}
		en, err := entryAt(entries, i, d)
		if err != nil {
			return err
		}
		found(en)
	}
	return nil
}

// entryAt decodes record i of an uncompressed block, and verifies that its key has digest d.
func entryAt(entries []byte, i int, d Digest) (*rkcyv1.IdempotencyRecord, error) {
	var raw []byte
	for range i + 1 {
		var n int
		if raw, n = protowire.ConsumeBytes(entries); n < 0 {
			return nil, fmt.Errorf("corrupt block of idempotency records: %w", protowire.ParseError(n))
		}
		entries = entries[n:]
	}
	en := &rkcyv1.IdempotencyRecord{}
	if err := proto.Unmarshal(raw, en); err != nil {
		return nil, fmt.Errorf("corrupt idempotency record: %w", err)
	}
	if DigestOf(en.GetKey()) != d {
		return nil, fmt.Errorf("corrupt idempotency record: key %q does not match its digest", en.GetKey())
	}
	return en, nil
}
