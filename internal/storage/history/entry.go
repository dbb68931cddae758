package history

import (
	"strings"
	"time"
	"unicode"

	"github.com/cespare/xxhash/v2"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Kinds of search terms. A term is a hash under which the table indexes one attribute of a
// transaction, such as its ID or caller. The kind is part of the hashed input.
const (
	termID       = "t"
	termInstance = "i"
	termCommand  = "c"
	termFunction = "f"
	termRequest  = "r"
	termCaller   = "u"
	termError    = "e"
	termState    = "s" // only for transactions that did not commit
	termSlow     = "d"
	termOriginal = "o" // the transaction whose response a retry has received
)

// The slow function returns the thresholds by which transaction durations are indexed, so that a search with a
// minimum duration (Query.Least) can use the index. A transaction gets a search term for each threshold that it
// reaches.
func slow() []time.Duration {
	return []time.Duration{time.Second, 10 * time.Second, time.Minute, 10 * time.Minute}
}

// term returns a hash of kind and words.
func term[S ~string | ~[]byte](kind string, words ...S) int64 {
	sum := int64(kind[0])
	for _, w := range words {
		sum = extend(sum, xxhash.Sum64([]byte(w)))
	}
	return sum
}

// extend adds the hash of a word to a term.
func extend(term int64, word uint64) int64 {
	const odd = 0x9e3779b97f4a7c15 // multiplying by it makes the order of the words matter
	return int64(uint64(term)*odd + word)
}

// maxWords is the number of words of an error that are indexed.
const maxWords = 50

// words splits text into lowercase search words.
func words(text string) []string {
	return strings.FieldsFunc(strings.ToLower(text), func(r rune) bool { return r != '_' && !unicode.IsLetter(r) && !unicode.IsDigit(r) })
}

// entry holds the attributes of a finished transaction that are available without a full decode.
type entry struct {
	id txn.ID
	// dueMs is the time for which the transaction was scheduled, or 0.
	dueMs int64
	ended time.Time
	rank  logreader.Rank
}

func (e entry) took() time.Duration { return e.ended.Sub(Began(e.id, e.dueMs, e.ended)) }

// Began returns the time from which the duration of a transaction counts: its submission or, if it was delayed, the time
// at which it was due. A transaction that is cancelled before then has taken no time.
func Began(id txn.ID, dueMs int64, ended time.Time) time.Time {
	return time.UnixMilli(min(max(quantity.FloorUnixMs(id.Time()), dueMs), quantity.FloorUnixMs(ended)))
}

// idTerm returns the term of a transaction ID. The IDs of a 32 ms interval share one, so the index needs no entry per
// transaction.
func idTerm(id txn.ID) int64 {
	interval := [...]byte{id[0], id[1], id[2], id[3], id[4], id[5] >> 5}
	return term(termID, interval[:])
}
