package history

import (
	"bytes"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// rowBytes is the uncompressed size at which a row is full. Larger rows are cheaper to write, but a lookup transfers
// and decompresses whole rows.
const rowBytes = 128 << 10

// largeBlockBytes is the average uncompressed size of a row's blocks above which compressing them again, together, would
// save little.
const largeBlockBytes = 16 << 10

// A Row is a row of the table, which holds the entries of several blocks.
type Row struct {
	// First and Last bound the times at which the transactions ended.
	First, Last time.Time
	// KeyTerms are the sorted terms of the blocks; see rkcyv1.OutcomeBlock. Hashes has the hash of every key.
	KeyTerms, Hashes []int64
	// Terms are the sorted search terms.
	Terms []int64
	// Records are the entries, compressed; see Unpack.
	Records []byte
}

// Rows are full only under load, when CPU time is scarce. Those, and the rest of their update, are compressed with S2.
// Other rows get zstd, which takes four times as long, but makes small rows much smaller. The codecs are safe for
// concurrent use. Their options are valid, so creating them cannot fail.
var (
	encoder = sync.OnceValue(func() *zstd.Encoder {
		e, _ := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(2*rowBytes))
		return e
	})
	decoder = sync.OnceValue(func() *zstd.Decoder {
		d, _ := zstd.NewReader(nil)
		return d
	})
)

// Unpack returns the entries in Row.Records, in the form that idempotency.Each reads.
func Unpack(records []byte) (entries []byte, err error) {
	// S2 begins with the size, a varint of several bytes for a large row. The magic number of zstd begins with 0x28.
	if len(records) > 0 && records[0] >= 0x80 {
		entries, err = s2.Decode(nil, records)
	} else {
		entries, err = decoder().DecodeAll(records, nil)
	}
	if err != nil {
		return nil, fmt.Errorf("corrupt row of outcome records: %w", err)
	}
	return entries, nil
}

// Rows packs blocks into rows. Of a block that was written with the history off, it keeps only the entries with a key.
// The Records of the rows are appended to memory, and valid until that is reset.
func Rows(blocks []*rkcyv1.OutcomeBlock, memory *bytes.Buffer) (rows []Row, err error) {
	var b *rowBuilder
	select {
	case b = <-builders:
	default:
		b = &rowBuilder{entries: make([]byte, 0, 2*rowBytes)}
	}
	for i, block := range blocks {
		if err := b.addBlock(block); err != nil {
			return nil, err
		}
		if len(b.entries) >= rowBytes || i == len(blocks)-1 && len(b.entries) > 0 {
			rows = append(rows, b.finish(len(rows) > 0, memory))
		}
	}
	b.reset()
	select {
	case builders <- b:
	default:
	}
	return rows, nil
}

// rowBuilder collects the entries of a row. The zero value is ready to use.
type rowBuilder struct {
	Row
	scanner             scanner
	entries, compressed []byte
	// sources are the compressed blocks from which the entries come, and sourceBytes is their uncompressed size.
	sources     [][]byte
	sourceBytes int
	// recent holds some of the row's terms, by their low bits. Most terms repeat, and this keeps them from being sorted.
	recent [1024]int64
}

// builders saves allocating a builder's buffers, which are larger than most updates. Under load, collections are
// more frequent than updates, and would empty a sync.Pool.
var builders = make(chan *rowBuilder, 2)

// addBlock appends the entries of a block that the row has to keep.
func (b *rowBuilder) addBlock(block *rkcyv1.OutcomeBlock) error {
	entries, err := idempotency.Decompress(b.entries[len(b.entries):], block)
	if err != nil {
		return err
	}
	b.sources = append(b.sources, block.GetEntries())
	b.sourceBytes += len(entries)
	b.cover(time.UnixMilli(block.GetTimeMs()))
	b.KeyTerms, b.Hashes = append(b.KeyTerms, block.GetTerms()...), idempotency.Hashes(b.Hashes, block)
	if block.GetHistory() {
		b.entries = append(b.entries, entries...) // copies nothing if they were decompressed in place
	}
	return idempotency.Each(entries, func(e idempotency.Entry) error {
		switch {
		case block.GetHistory():
			return b.index(e.Outcome)
		case len(e.Key) > 0:
			return b.add(e.Raw, e.Outcome) // this overwrites only entries that have been read
		}
		return nil
	})
}

// add appends a serialized rkcyv1.IdempotencyRecord, which contains the given outcome.
func (b *rowBuilder) add(raw, outcome []byte) error {
	err := b.index(outcome)
	b.entries = protowire.AppendBytes(b.entries, raw)
	return err
}

// index adds the terms and the time of an outcome record.
func (b *rowBuilder) index(outcome []byte) error {
	e, err := b.scanner.read(outcome)
	if err != nil {
		return fmt.Errorf("corrupt outcome record: %w", err)
	}
	for _, t := range b.scanner.terms {
		if seen := &b.recent[t&int64(len(b.recent)-1)]; *seen != t || t == 0 {
			*seen, b.Terms = t, append(b.Terms, t)
		}
	}
	if !e.ended.IsZero() {
		b.cover(e.ended)
	}
	return nil
}

// cover extends the row's time range to include at.
func (b *rowBuilder) cover(at time.Time) {
	if b.First.IsZero() || at.Before(b.First) {
		b.First = at
	}
	if at.After(b.Last) {
		b.Last = at
	}
}

// finish returns the row and resets b. busy is true if a full row precedes it.
func (b *rowBuilder) finish(busy bool, memory *bytes.Buffer) Row {
	r := b.Row
	r.KeyTerms, r.Terms, r.Hashes = set(r.KeyTerms), set(r.Terms), append([]int64{}, r.Hashes...)
	keepsAll := len(b.entries) == b.sourceBytes
	switch {
	case len(b.entries) < largeBlockBytes, len(b.entries) < rowBytes && !busy:
		b.compressed = encoder().EncodeAll(b.entries, b.compressed[:0])
	case keepsAll && b.sourceBytes >= len(b.sources)*largeBlockBytes:
		b.compressed, _ = s2.ConcatBlocks(b.compressed[:0], b.sources...) // cannot fail: they have been decompressed
	default:
		b.compressed = s2.Encode(b.compressed[:cap(b.compressed)], b.entries)
	}
	memory.Grow(max(len(b.compressed), 1)) // nil would be stored as NULL
	start := memory.Len()
	memory.Write(b.compressed)
	r.Records = slices.Clip(memory.Bytes()[start:])
	b.reset()
	return r
}

// reset empties b, and keeps its buffers.
func (b *rowBuilder) reset() {
	b.Row, b.entries = Row{KeyTerms: b.KeyTerms[:0], Hashes: b.Hashes[:0], Terms: b.Terms[:0]}, b.entries[:0]
	clear(b.recent[:])
	b.sources, b.sourceBytes = nil, 0
}

// set sorts list, and returns a copy without duplicates. The result is never nil, which would be stored as NULL.
func set(list []int64) []int64 {
	slices.Sort(list)
	return append([]int64{}, slices.Compact(list)...)
}

// each calls fn for the outcome records in a row, with their search terms, which fn must not retain. It skips the
// copies of replies that exist only for retries.
func each(records []byte, fn func(e entry, terms []int64, response []byte) error) error {
	entries, err := Unpack(records)
	if err != nil {
		return err
	}
	var s scanner
	return idempotency.Each(entries, func(in idempotency.Entry) error {
		e, err := s.read(in.Outcome)
		if err != nil || e.ended.IsZero() {
			return err
		}
		return fn(e, s.terms, in.Outcome)
	})
}
