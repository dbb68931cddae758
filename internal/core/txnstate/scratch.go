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
	steps   pool[rkcyv1.Step]
	results pool[rkcyv1.StepResult]
	changes pool[changeMemory]
	values  wire.Buffer
	list    []*rkcyv1.Step

	heap wire.Heap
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
	if n == cap(p.items) {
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
	clear(p.items)
	p.items = p.items[:0]
}

// NewScratch returns an empty Scratch.
func NewScratch() *Scratch { return &Scratch{values: wire.NewBuffer(scratchBytes)} }

// Reset makes all memory available.
func (s *Scratch) Reset() {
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

// List returns an empty list with room for the steps of most runs. It is valid until the next call.
func (s *Scratch) List() []*rkcyv1.Step {
	if n := cap(s.steps.items); cap(s.list) < n {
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

// EncodePlain returns the encoding of m if there is nothing to report about it; see package wire. Otherwise it returns
// nil, and the caller has to use Encode.
func (s *Scratch) EncodePlain(m proto.Message) []byte {
	if generated, ok := m.(wire.Message); ok {
		return s.EncodeGenerated(generated)
	}
	return nil
}

// EncodeGenerated is EncodePlain for a message that is known to have a generated codec.
func (s *Scratch) EncodeGenerated(m wire.Message) []byte {
	if s != nil {
		if raw := s.values.Put(m); raw != nil {
			return raw
		}
	}
	if raw, plain := wire.AppendPlain([]byte{}, m); plain {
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
