package history

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/klauspost/compress/s2"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// States of an ended transaction. A saga that is stuck may end once more.
const (
	Committed = "committed"
	Refused   = "refused"
	Stuck     = "stuck"
)

// Kinds of terms, which are hashes of what transactions are found by.
const (
	termID       = "t"
	termInstance = "i"
	termCommand  = "c"
	termRequest  = "r"
	termCaller   = "u"
	termError    = "e"
	termState    = "s" // of those that did not commit
	termSlow     = "d"
)

// slow are the durations whose transactions can be found without looking at the others.
func slow() []time.Duration {
	return []time.Duration{time.Second, 10 * time.Second, time.Minute, 10 * time.Minute}
}

// term returns the hash of words: FNV-1a, 64 bits.
func term[S ~string | ~[]byte](kind string, words ...S) int64 {
	const offset, prime = 14695981039346656037, 1099511628211
	sum := (uint64(offset) ^ uint64(kind[0])) * prime
	for _, w := range words {
		for i := range len(w) {
			sum = (sum ^ uint64(w[i])) * prime
		}
		sum = (sum ^ 0xff) * prime // which UTF-8 does not have
	}
	return int64(sum) //nolint:gosec // a hash
}

// maxWords is how many words of an error are terms.
const maxWords = 50

// words returns what texts are found by.
func words(text string) []string {
	return strings.FieldsFunc(strings.ToLower(text), func(r rune) bool { return r != '_' && !unicode.IsLetter(r) && !unicode.IsDigit(r) })
}

// Numbers of fields that are read here. Thousands of records come in a second, and hardly one
// is ever looked for, so they are not decoded as a whole.
const (
	responseID, responseError, responsePartition, responseTxn, responseEnded = 1, 3, 7, 15, 16
	txnSteps, txnRequest, txnCaller                                          = 7, 14, 15
	stepConcern, stepKey, stepCommand                                        = 1, 2, 3
)

// entry is what is known of an ended transaction without decoding it.
type entry struct {
	id    txn.ID
	ended time.Time
	state string
}

func (e entry) took() time.Duration { return max(e.ended.Sub(e.id.Time()), 0) }

// errNoTransaction is of an answer about a partition.
var errNoTransaction = errors.New("it is not to a transaction")

// read reads a response, and gives add its terms,
// some of them twice. ended is when it ended, unless the response says that.
func read(response []byte, ended time.Time, add func(int64)) (entry, error) {
	e := entry{ended: ended, state: Committed}
	err := fields(response, func(number protowire.Number, field, value []byte) (err error) {
		switch number {
		case responsePartition:
			return errNoTransaction
		case responseID:
			e.id, err = protocol.IDFromBytes(value)
			add(term(termID, value))
		case responseError:
			err = e.refused(value, add)
		case responseTxn:
			err = fields(value, func(number protowire.Number, _, value []byte) error {
				switch number {
				case txnSteps:
					return step(value, add)
				case txnRequest:
					add(term(termRequest, bytes.ToLower(value)))
				case txnCaller:
					add(term(termCaller, value))
				}
				return nil
			})
		case responseEnded:
			ms, _ := protowire.ConsumeVarint(field[protowire.SizeTag(number):])
			e.ended = time.UnixMilli(int64(ms)) //nolint:gosec // written below
		}
		return err
	})
	if err == nil && e.id == (txn.ID{}) {
		err = errors.New("it has no id")
	}
	for _, d := range slow() {
		if e.took() >= d {
			add(term(termSlow, d.String()))
		}
	}
	return e, err
}

func (e *entry) refused(value []byte, add func(int64)) error {
	failure := &rkcyv1.Error{}
	err := proto.Unmarshal(value, failure)
	if e.state = Refused; failure.GetDetails()[errdetail.Saga] == errdetail.SagaStuck {
		e.state = Stuck
	}
	add(term(termState, e.state))
	all := words(strings.TrimPrefix(failure.GetCode().String(), "CODE_") + " " + failure.GetMessage())
	for _, w := range all[:min(len(all), maxWords)] {
		add(term(termError, w))
	}
	return err
}

func step(value []byte, add func(int64)) error {
	var concern, key, command []byte
	err := fields(value, func(number protowire.Number, _, value []byte) error {
		switch number {
		case stepConcern:
			concern = value
		case stepKey:
			key = value
		case stepCommand:
			command = value
		}
		return nil
	})
	add(term(termInstance, concern, key))
	add(term(termCommand, concern, command))
	return err
}

// fields gives each the fields of a message: the whole field, and the value of one that has a
// length.
func fields(message []byte, each func(number protowire.Number, field, value []byte) error) error {
	for len(message) > 0 {
		number, kind, tag := protowire.ConsumeTag(message)
		if tag < 0 {
			return protowire.ParseError(tag)
		}
		var value []byte
		var n int
		if kind == protowire.BytesType {
			value, n = protowire.ConsumeBytes(message[tag:])
		} else {
			n = protowire.ConsumeFieldValue(number, kind, message[tag:])
		}
		if n < 0 {
			return protowire.ParseError(n)
		}
		if err := each(number, message[:tag+n], value); err != nil {
			return err
		}
		message = message[tag+n:]
	}
	return nil
}

// block is a row of the table.
type block struct {
	first, last  time.Time
	terms        []int64
	transactions []byte
}

const (
	// blockEntries and blockBytes bound a block. A large one costs less to write, and more to
	// look through.
	blockEntries = 512
	blockBytes   = 1 << 20
)

// recorded is an entry that is to be written.
type recorded struct {
	entry
	again    bool
	response []byte // as in the log
	terms    []int64
}

// record reads a response of the log.
func record(response []byte, ended time.Time) (recorded, error) {
	r := recorded{response: response, terms: make([]int64, 0, 16)}
	var err error
	r.entry, err = read(response, ended, func(t int64) { r.terms = append(r.terms, t) })
	return r, err
}

// blocks gives write entries that are put together, in order of time. What it gets is reused.
func blocks(list []recorded, write func(block) error) error {
	slices.SortStableFunc(list, func(a, b recorded) int { return a.ended.Compare(b.ended) })
	var b block
	var responses, one []byte
	for len(list) > 0 {
		b.terms, responses = b.terms[:0], responses[:0]
		n := 0
		for ; n < min(len(list), blockEntries) && len(responses) < blockBytes; n++ {
			b.terms = append(b.terms, list[n].terms...)
			one = protowire.AppendTag(append(one[:0], list[n].response...), responseEnded, protowire.VarintType)
			one = protowire.AppendVarint(one, uint64(list[n].ended.UnixMilli())) //nolint:gosec // after 1970
			responses = protowire.AppendBytes(protowire.AppendTag(responses, 1, protowire.BytesType), one)
		}
		slices.Sort(b.terms)
		b.terms = slices.Compact(b.terms)
		b.first, b.last, b.transactions = list[0].ended, list[n-1].ended, s2.Encode(b.transactions[:cap(b.transactions)], responses)
		if err := write(b); err != nil {
			return err
		}
		list = list[n:]
	}
	return nil
}

// each gives do the responses of a row.
func each(transactions []byte, do func(response []byte) error) error {
	responses, err := s2.Decode(nil, transactions)
	if err != nil {
		return err
	}
	return fields(responses, func(_ protowire.Number, _, response []byte) error { return do(response) })
}
