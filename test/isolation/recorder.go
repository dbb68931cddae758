package isolation

import (
	"fmt"
	"slices"
	"sync"
	"time"
)

// Recorder records the operations of clients. It is safe for concurrent use.
type Recorder struct {
	start time.Time

	mu  sync.Mutex
	ops []Operation
	// added counts the calls of AddRead.
	added int
}

// NewRecorder returns a Recorder that measures times from now.
func NewRecorder() *Recorder { return &Recorder{start: time.Now()} }

// Pending is an operation that has started but not ended.
type Pending struct {
	r     *Recorder
	index int
}

// Begin records that a client is about to send a transaction. The outcome is Unknown until End is
// called.
func (r *Recorder) Begin(client int, steps ...Step) *Pending {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ops = append(r.ops, Operation{Client: client, Invoke: time.Since(r.start), Outcome: Unknown, Steps: slices.Clone(steps)})
	return &Pending{r: r, index: len(r.ops) - 1}
}

// End records the outcome. If it is OK, seen must contain the result of each read, in order. End
// may be called at most once.
func (p *Pending) End(o Outcome, seen ...[]int64) {
	now := time.Since(p.r.start)
	p.r.mu.Lock()
	defer p.r.mu.Unlock()
	op := &p.r.ops[p.index]
	op.Outcome = o
	if o != Unknown {
		op.Return = now
	}
	if o != OK {
		return
	}
	for i := range op.Steps {
		if op.Steps[i].Verb.reads() {
			if len(seen) == 0 {
				panic(fmt.Sprintf("isolation: %v ended without the result of step %d", op, i))
			}
			op.Steps[i].Seen, seen = seen[0], seen[1:]
		}
	}
}

// Commit is like End with OK, for an operation whose steps depend on its reads. It replaces the steps passed to
// Begin with the actual steps, which must include the results of the reads.
func (p *Pending) Commit(steps []Step) {
	now := time.Since(p.r.start)
	p.r.mu.Lock()
	defer p.r.mu.Unlock()
	op := &p.r.ops[p.index]
	op.Outcome, op.Return, op.Steps = OK, now, slices.Clone(steps)
}

// Now returns the time since the Recorder was created.
func (r *Recorder) Now() time.Duration { return time.Since(r.start) }

// AddRead records a successful read that began at the given result of Now. A read that has failed needs no record. The read
// does not count toward Succeeded, so it cannot hide that transactions make no progress.
func (r *Recorder) AddRead(client int, began time.Duration, reads ...Step) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ops = append(r.ops, Operation{Client: client, Invoke: began, Return: r.Now(), Outcome: OK, Steps: reads})
	r.added++
}

// History returns the operations recorded so far.
func (r *Recorder) History() History {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.ops)
}

// Succeeded returns the number of successful operations so far.
func (r *Recorder) Succeeded() (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range r.ops {
		if r.ops[i].Outcome == OK {
			n++
		}
	}
	return n - r.added
}
