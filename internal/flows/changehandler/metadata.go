package changehandler

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
)

// Metadata is the state that a change handler stores with its committed offset. That offset points
// to the first pending change, where "pending" means read but not yet handled. The status command
// also reads the metadata.
type Metadata struct {
	// Sequence is the sequence number of the change that precedes the first pending change. Both
	// changes may be at the same offset, in one aggregated record.
	Sequence uint64 `json:"n"`
	// Next is the offset after the last change that was read. It is set only if some changes are
	// pending. Every change before Next that is not listed in Pending has been handled.
	Next int64 `json:"next,omitempty"`
	// Pending holds the sequence numbers of the pending changes, as varint deltas that start from
	// Sequence.
	Pending []byte `json:"open,omitempty"`
	last    uint64
	// Failing is the number of instances that are blocked by a failing change. Key, ID and Error
	// describe the first such change.
	Failing int    `json:"failing,omitempty"`
	Key     string `json:"key,omitempty"`
	ID      string `json:"id,omitempty"`
	Error   string `json:"error,omitempty"`
}

const (
	// maxMetadataBytes is the brokers' default limit for offset metadata.
	maxMetadataBytes = 4096
	// maxTextBytes limits Key and Error.
	maxTextBytes = 256
)

// ParseMetadata parses the result of Metadata.String.
func ParseMetadata(text string) (n Metadata, err error) {
	if err := json.Unmarshal([]byte(text), &n); err != nil {
		return n, fmt.Errorf("invalid offset metadata %q of a change handler: %w", text, err)
	}
	return n, nil
}

// String encodes the metadata for an offset commit.
func (n Metadata) String() string {
	n.Key, n.Error = truncate(n.Key), truncate(n.Error)
	text, err := json.Marshal(n)
	if len(text) > maxMetadataBytes { // JSON escapes can expand the text
		n.Key, n.Error = "", ""
		text, err = json.Marshal(n)
	}
	if err != nil {
		panic(err) // cannot happen with numbers and strings
	}
	return string(text)
}

func truncate(text string) string {
	if len(text) > maxTextBytes {
		return text[:maxTextBytes] + "…"
	}
	return text
}

// Failure describes the failing changes, or returns "" if there are none.
func (n Metadata) Failure() string {
	switch {
	case n.Failing > 1:
		return fmt.Sprintf("%d instances fail, such as %q, change %s: %s", n.Failing, n.Key, n.ID, n.Error)
	case n.Failing == 1:
		return fmt.Sprintf("instance %q fails, change %s: %s", n.Key, n.ID, n.Error)
	}
	return n.Error
}

// add appends a pending change.
func (n *Metadata) add(number uint64) {
	n.Pending = binary.AppendUvarint(n.Pending, number-max(n.last, n.Sequence))
	n.last = number
}

// sequences returns the sequence numbers of the pending changes.
func (n Metadata) sequences() (out []uint64) {
	for number, rest := n.Sequence, n.Pending; len(rest) > 0; {
		distance, size := binary.Uvarint(rest)
		if size <= 0 {
			break
		}
		number, rest = number+distance, rest[size:]
		out = append(out, number)
	}
	return out
}
