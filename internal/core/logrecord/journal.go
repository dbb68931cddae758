package logrecord

import (
	"encoding/binary"
	"fmt"
	"slices"
)

// JournalKind is the kind of a record in a journal. A record's key consists of its kind followed by the writer id.
type JournalKind byte

// Kinds of records.
const (
	JournalAcquire JournalKind = 'c'
	JournalSeal    JournalKind = 's'
	// JournalWhole commits a value that fits in one record.
	JournalWhole JournalKind = 'r'
	// JournalFragment is a part of a larger value. It has no effect without a manifest.
	JournalFragment JournalKind = 'f'
	// JournalManifest commits a value, and lists the offsets of its fragments as varints.
	JournalManifest JournalKind = 'm'
)

// JournalKeyBytes is the length of a record's key.
const JournalKeyBytes = 9

// JournalKey returns the key of a writer's record.
func JournalKey(kind JournalKind, writer uint64) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, JournalKeyBytes), byte(kind)), writer)
}

// ParseJournalKey is the inverse of JournalKey. It returns zeros for an invalid key.
func ParseJournalKey(key []byte) (kind JournalKind, writer uint64) {
	if len(key) != JournalKeyBytes {
		return 0, 0
	}
	return JournalKind(key[0]), binary.BigEndian.Uint64(key[1:])
}

// CommitSplitter yields the journal records of one value; see "Large commits" in docs/design/messages.md. The caller
// appends the record from Next, and passes its offset to Appended, until that reports the end.
type CommitSplitter struct {
	rest, manifest []byte
	limit          int
}

// SplitCommit returns a CommitSplitter whose records hold at most limit bytes of value each.
func SplitCommit(value []byte, limit int) CommitSplitter {
	return CommitSplitter{rest: value, limit: limit}
}

// Next returns the record to append.
func (s *CommitSplitter) Next() (JournalKind, []byte) {
	switch {
	case s.manifest == nil && len(s.rest) <= s.limit:
		return JournalWhole, s.rest
	case len(s.rest) == 0:
		return JournalManifest, s.manifest
	}
	return JournalFragment, s.rest[:min(len(s.rest), s.limit)]
}

// Appended notes the offset of the record from Next, and reports whether that record commits the value.
func (s *CommitSplitter) Appended(offset int64) (last bool) {
	kind, value := s.Next()
	if kind == JournalFragment {
		s.rest, s.manifest = s.rest[len(value):], binary.AppendVarint(s.manifest, offset)
	}
	return kind != JournalFragment
}

// CommitAssembler recovers the committed values of one writer from the records of a partition.
type CommitAssembler struct {
	writer    uint64
	from      int64
	sealed    bool
	fragments map[int64][]byte
}

// NewCommitAssembler returns an CommitAssembler for the records from an offset on, which must not lie within a value.
func NewCommitAssembler(writer uint64, from int64) *CommitAssembler {
	return &CommitAssembler{writer: writer, from: from, fragments: map[int64][]byte{}}
}

// Sealed reports whether the writer's seal has been added. Later records commit nothing.
func (a *CommitAssembler) Sealed() bool { return a.sealed }

// Add takes the next record. If the record commits a value of the writer, Add returns that value and true. An error
// means that the log has lost a fragment.
func (a *CommitAssembler) Add(offset int64, key, value []byte) (committed []byte, ok bool, err error) {
	kind, writer := ParseJournalKey(key)
	if writer != a.writer || a.sealed {
		return nil, false, nil
	}
	switch kind {
	case JournalSeal:
		a.sealed = true
	case JournalWhole:
		return value, true, nil
	case JournalFragment:
		a.fragments[offset] = value
	case JournalManifest:
		return a.assemble(offset, value)
	case JournalAcquire:
	}
	return nil, false, nil
}

func (a *CommitAssembler) assemble(offset int64, manifest []byte) (committed []byte, ok bool, err error) {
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
