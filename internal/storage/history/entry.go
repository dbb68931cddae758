package history

import (
	"bytes"
	"errors"
	"strings"
	"time"
	"unicode"

	"github.com/cespare/xxhash/v2"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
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
	const odd = 0x9e3779b97f4a7c15 // multiplying by it makes the order of the words matter
	sum := uint64(kind[0])
	for _, w := range words {
		sum = sum*odd + xxhash.Sum64([]byte(w))
	}
	return int64(sum)
}

// maxWords is the number of words of an error that are indexed.
const maxWords = 50

// words splits text into lowercase search words.
func words(text string) []string {
	return strings.FieldsFunc(strings.ToLower(text), func(r rune) bool { return r != '_' && !unicode.IsLetter(r) && !unicode.IsDigit(r) })
}

// Protobuf field numbers. Responses arrive by the thousands per second and few are ever searched
// for, so only these fields are read, instead of decoding whole messages.
const (
	responseID, responseError, responseOriginal, responseTxn, responseEnded = 1, 3, 6, 15, 16
	responseCalls                                                           = 17
	txnDue, txnCall, txnRequest, txnCaller                                  = 4, 7, 14, 15
	stepConcern, stepKey, stepCommand                                       = 1, 2, 3
	stepFunction, stepCalls                                                 = 6, 15
)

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

// read scans a serialized response and passes each of its search terms to the add function, possibly more than once.
// If the response is only the copy of a reply, it has no terms, and its end time is zero.
func read(response []byte, add func(int64)) (entry, error) {
	e, failed := entry{rank: logreader.RankCommitted}, false
	var id, original, transaction, calls []byte
	r := codec.Reader{Rest: response}
	for r.Next() {
		switch r.Field {
		case responseID:
			id = r.Data
		case responseError:
			failed = true
		case responseOriginal:
			original = r.Data
		case responseTxn:
			transaction = r.Data
		case responseCalls:
			calls = r.Data
		case responseEnded:
			e.ended = time.UnixMilli(int64(r.Number))
		}
	}
	err := r.Err
	if err == nil {
		e.id, err = txnstate.IDFromBytes(id)
	}
	if err != nil || e.ended.IsZero() {
		return e, err
	}
	add(idTerm(e.id))
	if original != nil {
		add(term(termOriginal, original))
	}
	txnErr := e.readTransaction(transaction, add)
	took := e.took()
	for _, d := range slow() {
		if took >= d {
			add(term(termSlow, d.String()))
		}
	}
	if failed {
		err = e.readError(response, add)
	}
	r = codec.Reader{Rest: calls}
	for err == nil && r.Next() {
		err = step(r.Data, add)
	}
	return e, errors.Join(err, r.Err, txnErr)
}

// readTransaction adds the terms of a serialized transaction, and sets dueMs.
func (e *entry) readTransaction(transaction []byte, add func(int64)) (err error) {
	r := codec.Reader{Rest: transaction}
	for err == nil && r.Next() {
		switch r.Field {
		case txnCall:
			err = step(r.Data, add)
		case txnDue: // an outcome record has no other effective time
			e.dueMs = int64(r.Number)
		case txnRequest:
			add(term(termRequest, bytes.ToLower(r.Data)))
		case txnCaller:
			add(term(termCaller, r.Data))
		}
	}
	return errors.Join(err, r.Err)
}

// readError sets the rank of a response that has an error, and adds the error's terms.
func (e *entry) readError(response []byte, add func(int64)) error {
	r := &rkcyv1.Response{}
	err := codec.Unmarshal(response, r)
	e.rank = logreader.RankOf(r)
	add(term(termState, e.rank.State()))
	failure := txnstate.StaffError(r)
	all := words(strings.TrimPrefix(failure.GetCode().String(), "CODE_") + " " + failure.GetMessage())
	for _, w := range all[:min(len(all), maxWords)] {
		add(term(termError, w))
	}
	return err
}

// step adds the terms of a serialized step, and of the calls within it.
func step(value []byte, add func(int64)) (err error) {
	var concern, key, command []byte
	r := codec.Reader{Rest: value}
	for err == nil && r.Next() {
		switch r.Field {
		case stepConcern:
			concern = r.Data
		case stepKey:
			key = r.Data
		case stepCommand:
			command = r.Data
		case stepFunction:
			add(term(termFunction, r.Data))
		case stepCalls:
			err = step(r.Data, add)
		}
	}
	if len(command) > 0 {
		add(term(termInstance, concern, key))
		add(term(termCommand, concern, command))
	}
	return errors.Join(err, r.Err)
}
