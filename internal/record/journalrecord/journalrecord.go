// Package journalrecord defines the records of a journal, and how a value is split into them and assembled again; see
// "Large commits" in docs/design/messages.md. It does no I/O, so the simulation runs the same code as package journal.
package journalrecord

import (
	"encoding/binary"
	"fmt"
	"slices"
)

// Kind is the kind of a record. A record's key consists of its kind followed by the writer id.
type Kind byte

// Kinds of records.
const (
	Acquire Kind = 'c'
	Seal    Kind = 's'
	// Whole commits a value that fits in one record.
	Whole Kind = 'r'
	// Fragment is a part of a larger value. It has no effect without a manifest.
	Fragment Kind = 'f'
	// Manifest commits a value, and lists the offsets of its fragments as varints.
	Manifest Kind = 'm'
)

// KeyBytes is the length of a record's key.
const KeyBytes = 9

// Key returns the key of a writer's record.
func Key(kind Kind, writer uint64) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, KeyBytes), byte(kind)), writer)
}

// ParseKey is the inverse of Key. It returns zeros for an invalid key.
func ParseKey(key []byte) (kind Kind, writer uint64) {
	if len(key) != KeyBytes {
		return 0, 0
	}
	return Kind(key[0]), binary.BigEndian.Uint64(key[1:])
}

// Splitter yields the records of one value. The caller appends the record from Next, and passes its offset to Appended,
// until that reports the end.
type Splitter struct {
	rest, manifest []byte
	limit          int
}

// Split returns a Splitter whose records hold at most limit bytes of value each.
func Split(value []byte, limit int) Splitter { return Splitter{rest: value, limit: limit} }

// Next returns the record to append.
func (s *Splitter) Next() (Kind, []byte) {
	switch {
	case s.manifest == nil && len(s.rest) <= s.limit:
		return Whole, s.rest
	case len(s.rest) == 0:
		return Manifest, s.manifest
	}
	return Fragment, s.rest[:min(len(s.rest), s.limit)]
}

// Appended notes the offset of the record from Next, and reports whether that record commits the value.
func (s *Splitter) Appended(offset int64) (last bool) {
	kind, value := s.Next()
	if kind == Fragment {
		s.rest, s.manifest = s.rest[len(value):], binary.AppendVarint(s.manifest, offset)
	}
	return kind != Fragment
}

// Assembler recovers the committed values of one writer from the records of a partition.
type Assembler struct {
	writer    uint64
	from      int64
	sealed    bool
	fragments map[int64][]byte
}

// NewAssembler returns an Assembler for the records from an offset on, which must not lie within a value.
func NewAssembler(writer uint64, from int64) *Assembler {
	return &Assembler{writer: writer, from: from, fragments: map[int64][]byte{}}
}

// Sealed reports whether the writer's seal has been added. Later records commit nothing.
func (a *Assembler) Sealed() bool { return a.sealed }

// Add takes the next record. If the record commits a value of the writer, Add returns that value and true. An error
// means that the log has lost a fragment.
func (a *Assembler) Add(offset int64, key, value []byte) (committed []byte, ok bool, err error) {
	kind, writer := ParseKey(key)
	if writer != a.writer || a.sealed {
		return nil, false, nil
	}
	switch kind {
	case Seal:
		a.sealed = true
	case Whole:
		return value, true, nil
	case Fragment:
		a.fragments[offset] = value
	case Manifest:
		return a.assemble(offset, value)
	case Acquire:
	}
	return nil, false, nil
}

func (a *Assembler) assemble(offset int64, manifest []byte) (committed []byte, ok bool, err error) {
	var parts [][]byte
	for len(parts) == 0 || len(manifest) > 0 {
		at, n := binary.Varint(manifest)
		if n > 0 && at < a.from && len(parts) == 0 {
			return nil, false, nil // a late duplicate of a commit that the reader did not ask for
		}
		if n <= 0 || a.fragments[at] == nil {
			return nil, false, fmt.Errorf("a fragment of the commit at offset %d is missing", offset)
		}
		parts, manifest = append(parts, a.fragments[at]), manifest[n:]
	}
	return slices.Concat(parts...), true, nil
}
