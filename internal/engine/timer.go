package engine

import (
	"container/heap"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// timers are the visits of a partition that wait for a time, or for somebody
// who asks for them, and not behind a hold.
type timers struct {
	due   timerHeap
	byKey map[string]*parked // all of them, the stuck ones too, by state key
	// bytes is the size of those that count against the limit. Retries of accepted work do not: they
	// cannot be rejected, and an outage must not displace other timers.
	bytes int64
}

func newTimers() timers { return timers{byKey: map[string]*parked{}} }

func (t *timers) add(w *parked) {
	t.byKey[w.stateKey()] = w
	if w.bytes = 0; !w.isRetry() {
		w.bytes = int64(proto.Size(w.visit))
	}
	t.bytes += w.bytes
	if !w.stuck {
		heap.Push(&t.due, w)
	}
}

func (t *timers) remove(w *parked) {
	delete(t.byKey, w.stateKey())
	t.bytes -= w.bytes
	if w.at >= 0 {
		heap.Remove(&t.due, w.at)
	}
}

// timerHeap is ordered by time and then by order of arrival.
type timerHeap []*parked

func (h timerHeap) Len() int { return len(h) }
func (h timerHeap) Less(i, j int) bool {
	if h[i].dueMs != h[j].dueMs {
		return h[i].dueMs < h[j].dueMs
	}
	return h[i].sequence < h[j].sequence
}
func (h timerHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].at, h[j].at = i, j
}
func (h *timerHeap) Push(x any) {
	w := x.(*parked) //nolint:forcetypeassert // only add pushes
	w.at = len(*h)
	*h = append(*h, w)
}
func (h *timerHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	last.at = -1
	return last
}

// wait puts a visit aside until dueMs, or until somebody asks for it.
func (e *Engine) wait(p *partition, v *rkcyv1.Visit, dueMs int64, stuck bool) *parked {
	_, key := protocol.Instance(v)
	if v.GetCheckIdempotency() {
		key = protocol.CoordinatorKey(v.GetTxn().GetIdempotency().GetKey())
	}
	p.sequence++
	w := &parked{sequence: p.sequence, visit: v, key: key, timed: true, dueMs: dueMs, stuck: stuck, at: -1, cause: e.cause.again()}
	p.timers.add(w)
	p.recordTimed(w)
	return w
}

// recordTimed writes a visit that was put aside to the state topic.
func (p *partition) recordTimed(w *parked) {
	p.touched = true
	p.state.set(w.stateKey(), &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: &rkcyv1.SuspendedVisit{
		Sequence: w.sequence, Visit: w.visit, Key: w.key, DueMs: w.dueMs, Stuck: w.stuck, Call: w.calling,
	}}})
}

// resume lets a visit go on that was put aside.
func (e *Engine) resume(p *partition, w *parked) {
	if w.calling != nil && w.fault == nil {
		e.callAgain(p, w)
		return
	}
	p.timers.remove(w)
	p.touched = true
	p.state.set(w.stateKey(), nil)
	e.cause = w.cause
	e.about(w.visit)
	if w.fault != nil {
		e.reject(p, w.visit, w.fault)
		return
	}
	if w.visit.GetCheckIdempotency() { // its key is looked up when it is read from the log
		e.send(p.tp.Topic, p.tp.Partition, w.key, w.visit)
		return
	}
	e.admit(p, w.visit)
}

func isDelayed(v *rkcyv1.Visit) bool { return v.GetTxn().GetNotBeforeMs() != 0 }

// isBehind reports whether the partition has not read all that was sent to it before the takeover. Timers wait
// for that, since one of these records may cancel them.
func (p *partition) isBehind() bool { return p.next < p.backlog || len(p.deferred) > 0 }

// maxDueLoads is how many instances that timers wait for are loaded at once.
const maxDueLoads = 1000

// fire resumes the visits whose time has come.
func (e *Engine) fire(p *partition) {
	if p.isBehind() {
		return
	}
	var absent []*parked
	for len(p.timers.due) > 0 && p.timers.due[0].dueMs <= e.nowMs && len(absent) < maxDueLoads && !e.isFull() {
		w := p.timers.due[0]
		if !w.visit.GetCheckIdempotency() && p.instances.Peek(w.key) == nil && (w.fault != nil || !e.isCached(p, w.visit, protocol.PlanIndex(w.visit))) && e.failed[instanceRef{p, w.key}] == nil {
			// Loaded before the next batch, which fires again.
			e.wantedByTimers = append(e.wantedByTimers, instanceRef{p, w.key})
			heap.Pop(&p.timers.due)
			absent = append(absent, w)
			continue
		}
		e.resume(p, w)
	}
	for _, w := range absent {
		heap.Push(&p.timers.due, w)
	}
}
