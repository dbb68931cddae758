package changehandler

import (
	"encoding/binary"
	"encoding/json"
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Note is what a consumer commits with its position, which is the offset of the first change
// that it has not dealt with. Status and metrics show it, too.
type Note struct {
	// Number is that of the change before that one, which may have the same offset.
	Number uint64 `json:"n"`
	// Next is behind all that was read, if there are open changes; all others before it were
	// dealt with.
	Next int64 `json:"next,omitempty"`
	// Open has the distances between the numbers of open changes, from Number on, as varints.
	Open []byte `json:"open,omitempty"`
	last uint64
	// Failing is how many instances fail. Key, ID and Error are those of the first.
	Failing int    `json:"failing,omitempty"`
	Key     string `json:"key,omitempty"`
	ID      string `json:"id,omitempty"`
	Error   string `json:"error,omitempty"`
}

const (
	// noteMost is how long a note may be for the brokers.
	noteMost = 4096
	// noteText is how much of a key and of an error it has.
	noteText = 256
)

// ParseNote reads what String has written.
func ParseNote(text string) (n Note, err error) {
	if err := json.Unmarshal([]byte(text), &n); err != nil {
		return n, fmt.Errorf("the position of a consumer has a note that cannot be read, %q: %w", text, err)
	}
	return n, nil
}

// String returns the note for the group.
func (n Note) String() string {
	n.Key, n.Error = short(n.Key), short(n.Error)
	text, err := json.Marshal(n)
	if len(text) > noteMost { // escaped characters take more
		n.Key, n.Error = "", ""
		text, err = json.Marshal(n)
	}
	if err != nil {
		panic(err) // numbers and strings
	}
	return string(text)
}

func short(text string) string {
	if len(text) > noteText {
		return text[:noteText] + "…"
	}
	return text
}

// Fault says what fails, "" for nothing.
func (n Note) Fault() string {
	switch {
	case n.Failing > 1:
		return fmt.Sprintf("%d instances fail, such as %q, change %s: %s", n.Failing, n.Key, n.ID, n.Error)
	case n.Failing == 1:
		return fmt.Sprintf("instance %q fails, change %s: %s", n.Key, n.ID, n.Error)
	}
	return n.Error
}

// add adds the next open change.
func (n *Note) add(number uint64) {
	n.Open = binary.AppendUvarint(n.Open, number-max(n.last, n.Number))
	n.last = number
}

// numbers returns those of open changes.
func (n Note) numbers() (out []uint64) {
	for number, rest := n.Number, n.Open; len(rest) > 0; {
		distance, size := binary.Uvarint(rest)
		if size <= 0 {
			break
		}
		number, rest = number+distance, rest[size:]
		out = append(out, number)
	}
	return out
}

// ID names a change: the same whenever it comes, and no other has it.
func ID(c *rkcyv1.Change) string {
	id, err := protocol.IDFromBytes(c.GetTxnId())
	if err != nil {
		return ""
	}
	return fmt.Sprintf("%s-%d", id, c.GetVisit())
}
