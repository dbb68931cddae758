package history

import (
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Protobuf tags. Responses arrive by the thousands per second and few are ever searched
// for, so only these fields are read, instead of decoding whole messages.
const (
	responseID       = 1<<3 | codec.Delimited
	responseError    = 3<<3 | codec.Delimited
	responseOriginal = 6<<3 | codec.Delimited
	responseTxn      = 15<<3 | codec.Delimited
	responseEnded    = 16<<3 | codec.Varint
	responseCalls    = 17<<3 | codec.Delimited

	txnDue     = 4<<3 | codec.Varint
	txnCall    = 7<<3 | codec.Delimited
	txnRequest = 14<<3 | codec.Delimited
	txnCaller  = 15<<3 | codec.Delimited

	listSteps = 1<<3 | codec.Delimited

	stepConcern  = 1<<3 | codec.Delimited
	stepKey      = 2<<3 | codec.Delimited
	stepCommand  = 3<<3 | codec.Delimited
	stepFunction = 6<<3 | codec.Delimited
	stepCalls    = 15<<3 | codec.Delimited
)

// scanner finds the search terms of outcome records. The zero value is ready to use.
type scanner struct {
	// terms are those of the last record, and may repeat.
	terms []int64
	// malformed is set if a part of that record could not be read.
	malformed bool
	// request is the name of the last request, and requestTerm its term. Converting a name to lower case allocates.
	request     string
	requestTerm int64
}

func (s *scanner) add(term int64) { s.terms = append(s.terms, term) }

func (s *scanner) addWord(kind, word string) { s.add(extend(int64(kind[0]), xxhash.Sum64String(word))) }

// read scans a serialized response, and sets s.terms. If the response is only the copy of a reply, it has no terms, and
// its end time is zero.
func (s *scanner) read(response []byte) (e entry, err error) {
	s.terms, s.malformed, e.rank = s.terms[:0], false, logreader.RankCommitted
	var id []byte
	var original, transaction, calls string
	failed := false
	for m, i := wire.View(response), 0; i < len(m); {
		tag, start, end := codec.FieldAt(m, i)
		switch tag {
		case 0:
			return e, codec.ErrMalformed
		case responseID:
			id = response[start:end]
		case responseError:
			failed = true
		case responseOriginal:
			original = m[start:end]
		case responseTxn:
			transaction = m[start:end]
		case responseCalls:
			calls = m[start:end]
		case responseEnded:
			e.ended = time.UnixMilli(int64(codec.NumberAt(m, start)))
		}
		i = end
	}
	e.id, err = txnstate.IDFromBytes(id)
	if err != nil || e.ended.IsZero() {
		return e, err
	}
	s.add(idTerm(e.id))
	if original != "" {
		s.addWord(termOriginal, original)
	}
	e.dueMs = s.readTransaction(transaction)
	took := e.took()
	for _, d := range slow() {
		if took >= d {
			s.addWord(termSlow, d.String())
		}
	}
	if failed {
		e.rank, err = s.readError(response)
	}
	s.readCalls(calls)
	if s.malformed {
		return e, codec.ErrMalformed
	}
	return e, err
}

// readTransaction adds the terms of a serialized transaction, and returns entry.dueMs.
func (s *scanner) readTransaction(m string) (dueMs int64) {
	for i := 0; i < len(m); {
		tag, start, end := codec.FieldAt(m, i)
		switch tag {
		case 0:
			s.malformed = true
		case txnCall:
			s.readStep(m[start:end])
		case txnDue: // an outcome record has no other effective time
			dueMs = int64(codec.NumberAt(m, start))
		case txnRequest:
			if name := m[start:end]; name != s.request || name == "" {
				s.request, s.requestTerm = strings.Clone(name), term(termRequest, strings.ToLower(name))
			}
			s.add(s.requestTerm)
		case txnCaller:
			s.addWord(termCaller, m[start:end])
		}
		i = end
	}
	return dueMs
}

// readError adds the terms of the error in a response, and returns the rank of that response.
func (s *scanner) readError(response []byte) (logreader.Rank, error) {
	r := &rkcyv1.Response{}
	err := codec.Unmarshal(response, r)
	rank := logreader.RankOf(r)
	s.addWord(termState, rank.State())
	failure := txnstate.StaffError(r)
	all := words(strings.TrimPrefix(failure.GetCode().String(), "CODE_") + " " + failure.GetMessage())
	for _, w := range all[:min(len(all), maxWords)] {
		s.addWord(termError, w)
	}
	return rank, err
}

// readCalls adds the terms of a serialized rkcyv1.StepList.
func (s *scanner) readCalls(m string) {
	for i := 0; i < len(m); {
		tag, start, end := codec.FieldAt(m, i)
		switch tag {
		case 0:
			s.malformed = true
		case listSteps:
			s.readStep(m[start:end])
		}
		i = end
	}
}

// readStep adds the terms of a serialized step, and of the calls within it.
func (s *scanner) readStep(m string) {
	var concern, key, command string
	for i := 0; i < len(m); {
		tag, start, end := codec.FieldAt(m, i)
		switch tag {
		case 0:
			s.malformed = true
		case stepConcern:
			concern = m[start:end]
		case stepKey:
			key = m[start:end]
		case stepCommand:
			command = m[start:end]
		case stepFunction:
			s.addWord(termFunction, m[start:end])
		case stepCalls:
			s.readStep(m[start:end])
		}
		i = end
	}
	if command != "" {
		of := xxhash.Sum64String(concern)
		s.add(extend(extend(int64(termInstance[0]), of), xxhash.Sum64String(key)))
		s.add(extend(extend(int64(termCommand[0]), of), xxhash.Sum64String(command)))
	}
}
