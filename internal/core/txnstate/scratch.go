package txnstate

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Scratch is the memory for the calls of a direct run, which ends before the next one begins. What it returns is valid
// until Reset.
//
// Any other run can outlive its successors, and so has a nil *Scratch, which allocates each value by itself.
type Scratch struct {
	plain    pool[plainCall]
	steps    pool[rkcyv1.Step]
	results  pool[rkcyv1.StepResult]
	response rkcyv1.StepResult
	changes  pool[changeMemory]
	values   wire.Buffer
	list     []*rkcyv1.Step

	heap wire.Heap
}

type plainCall struct {
	step   rkcyv1.Step
	result rkcyv1.StepResult
}

type changeMemory struct {
	change rkcyv1.Change
	after  rkcyv1.Instance
}

const (
	// A pool begins with room for minPoolItems, and grows up to maxPoolItems. A larger run allocates the rest.
	minPoolItems, maxPoolItems = 64, 4096

	scratchBytes = 256 << 10
)

type pool[T any] struct{ items []T }

func (p *pool[T]) next() *T {
	n := len(p.items)
	if n >= cap(p.items) {
		return new(T)
	}
	p.items = p.items[:n+1]
	return &p.items[n]
}

func (p *pool[T]) reset() {
	if n := len(p.items); n == cap(p.items) && n < maxPoolItems {
		p.items = make([]T, 0, max(2*n, minPoolItems))
		return
	}
	if len(p.items) > 0 {
		clear(p.items)
	}
	p.items = p.items[:0]
}

// NewScratch returns an empty Scratch.
func NewScratch() *Scratch { return &Scratch{values: wire.NewBuffer(scratchBytes)} }

// Reset makes all memory available.
func (s *Scratch) Reset() {
	if n := len(s.plain.items); n < min(minPoolItems, cap(s.plain.items)) {
		s.plain.items = s.plain.items[:0] // each call sets the same fields, and so few keep little in memory
	} else {
		s.plain.reset()
	}
	s.steps.reset()
	s.results.reset()
	s.changes.reset()
	s.values.Reset()
}

// Heap returns the memory for the messages that the application gets, which may be nil. Reset does not affect them.
func (s *Scratch) Heap() *wire.Heap {
	if s == nil {
		return nil
	}
	return &s.heap
}

// Step returns an empty message.
func (s *Scratch) Step() *rkcyv1.Step {
	if s == nil {
		return &rkcyv1.Step{}
	}
	return s.steps.next()
}

// PlainStep returns a step whose caller must set all of Concern, Key, Command, Payload, Access, Trusted and NewKey, and no
// other field. Its Result is memory for Value and Version, which the caller must also set, unless it replaces Result.
func (s *Scratch) PlainStep() *rkcyv1.Step {
	c := s.plain.next()
	c.step.Result = &c.result
	return &c.step
}

// List returns an empty list with room for the steps of most runs. It is valid until the next call.
func (s *Scratch) List() []*rkcyv1.Step {
	if n := cap(s.plain.items) + cap(s.steps.items); cap(s.list) < n {
		s.list = make([]*rkcyv1.Step, 0, n)
	}
	return s.list
}

// Result returns a message with the given fields.
func (s *Scratch) Result(value []byte, version uint64) *rkcyv1.StepResult {
	if s == nil {
		return &rkcyv1.StepResult{Value: value, Version: version}
	}
	r := s.results.next()
	r.Value, r.Version = value, version
	return r
}

// Response is Result for the one response of a function.
func (s *Scratch) Response(value []byte, version uint64) *rkcyv1.StepResult {
	if s == nil {
		return &rkcyv1.StepResult{Value: value, Version: version}
	}
	s.response.Value, s.response.Version = value, version
	return &s.response
}

// Change returns a change whose only field is After, which is empty.
func (s *Scratch) Change() *rkcyv1.Change {
	var m *changeMemory
	if s == nil {
		m = &changeMemory{}
	} else {
		m = s.changes.next()
	}
	m.change.After = &m.after
	return &m.change
}

// Put is a faster EncodePlain for a direct run. It also returns nil if the memory is used up.
func (s *Scratch) Put(m wire.Message) []byte { return s.values.Put(m) }

// EncodePlain returns the encoding of m if there is nothing to report about it; see package wire. Otherwise it returns
// nil, and the caller has to use Encode.
func (s *Scratch) EncodePlain(m proto.Message) []byte {
	generated, ok := m.(wire.Message)
	if !ok {
		return nil
	}
	if s != nil {
		if raw := s.values.Put(generated); raw != nil {
			return raw
		}
	}
	if raw, plain := wire.AppendPlain([]byte{}, generated); plain {
		return raw
	}
	return nil
}

// Encode is like codec.AppendReport with an empty buffer. The encoding of an empty message is not nil.
func (s *Scratch) Encode(m proto.Message) ([]byte, codec.Report, error) {
	if raw := s.EncodePlain(m); raw != nil {
		return raw, codec.Report{}, nil
	}
	return codec.AppendReport([]byte{}, m)
}
