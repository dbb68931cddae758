package txnstate

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// An Arena is the memory for the calls of one run. Most transactions end in their first run, so their steps, payloads,
// results and changes never have to be allocated. Everything that an Arena returns is valid until Reset; what outlives
// the run must be cloned.
//
// It falls back to the heap when it is full. So does a nil *Arena. Reset then makes room for more messages, up to a limit.
type Arena struct {
	steps     slab[rkcyv1.Step]
	results   slab[rkcyv1.StepResult]
	changes   slab[rkcyv1.Change]
	instances slab[rkcyv1.Instance]
	// bytes[:used] is in use.
	bytes    []byte
	used     int
	messages []proto.Message
	list     []*rkcyv1.Step
}

const (
	// A slab begins with room for minSlabItems, and grows up to maxSlabItems.
	minSlabItems, maxSlabItems = 512, 4096

	arenaBytes = 256 << 10
)

type slab[T any] struct{ items []T }

func (s *slab[T]) next() *T {
	n := len(s.items)
	if s.items == nil {
		s.items = make([]T, 0, minSlabItems)
	}
	if n == cap(s.items) {
		return new(T)
	}
	s.items = s.items[:n+1]
	return &s.items[n]
}

func (s *slab[T]) reset() {
	clear(s.items)
	if n := len(s.items); n > 0 && n == cap(s.items) && n < maxSlabItems {
		s.items = make([]T, 0, 2*n)
	}
	s.items = s.items[:0]
}

// Reset makes all memory available again.
func (a *Arena) Reset() {
	a.steps.reset()
	a.results.reset()
	a.changes.reset()
	a.instances.reset()
	clear(a.bytes[:a.used]) // so that a slice that was wrongly kept changes at once, and tests notice
	a.used = 0
}

// Step returns an empty message.
func (a *Arena) Step() *rkcyv1.Step {
	if a == nil {
		return &rkcyv1.Step{}
	}
	return a.steps.next()
}

// List returns an empty list with room for the steps of most runs. It is valid until the next call.
func (a *Arena) List() []*rkcyv1.Step {
	if n := max(cap(a.steps.items), minSlabItems); cap(a.list) < n {
		a.list = make([]*rkcyv1.Step, 0, n)
	}
	return a.list
}

// Result returns a message with the given fields.
func (a *Arena) Result(value []byte, version uint64) *rkcyv1.StepResult {
	if a == nil {
		return &rkcyv1.StepResult{Value: value, Version: version}
	}
	r := a.results.next()
	r.Value, r.Version = value, version
	return r
}

// Change returns a change whose only field is After, which is empty.
func (a *Arena) Change() *rkcyv1.Change {
	if a == nil {
		return &rkcyv1.Change{After: &rkcyv1.Instance{}}
	}
	c := a.changes.next()
	c.After = a.instances.next()
	return c
}

// Messages returns an empty list, which is valid until the next call.
func (a *Arena) Messages() *[]proto.Message {
	if a == nil {
		return new([]proto.Message)
	}
	a.messages = nil
	return &a.messages
}

// Encode is like codec.AppendReport with an empty buffer. The encoding of an empty message is not nil.
func (a *Arena) Encode(m proto.Message) ([]byte, codec.Report, error) {
	spare := a.spare()
	raw, report, err := codec.AppendReport(spare, m)
	if a != nil && len(raw) <= cap(spare) { // otherwise it is on the heap
		a.used += len(raw)
	}
	return slices.Clip(raw), report, err
}

func (a *Arena) spare() []byte {
	if a == nil {
		return []byte{}
	}
	if a.bytes == nil {
		a.bytes = make([]byte, arenaBytes)
	}
	return a.bytes[a.used:a.used]
}
