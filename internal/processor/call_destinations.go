package processor

import (
	"hash/maphash"
	"sync"
)

const (
	// maxWaitingProbes is the number of failing destinations that may wait in memory for their next call.
	maxWaitingProbes = 2000
	// maxDestinations is the number of destinations at which their latest results are forgotten.
	maxDestinations = 100_000
)

// callKind is the reason why a best-effort call is admitted. Probes and extra calls may each take a third of the slots.
type callKind int

const (
	soleCall  callKind = iota // its destination has no other
	extraCall                 // its destination already has one
	probeCall                 // its destination is failing
	callKinds
)

// destinations keeps the instances whose best-effort calls hang from taking all the slots of a callQueue. It is safe for
// concurrent use.
type destinations struct {
	queue *callQueue
	third int
	// probeSlots is a semaphore for the probes in the queue. It is fair, so a destination that has recovered gets its turn.
	probeSlots chan struct{}
	seed       maphash.Seed

	mu sync.Mutex
	// These have the number of unfinished calls, and the result of the latest call, by the hash of an instance's key.
	unfinished map[uint64]int
	succeeded  map[uint64]bool
	// byKind counts the unfinished calls.
	byKind [callKinds]int
}

func newDestinations(queue *callQueue) *destinations {
	third := max(queue.limit/3, 1)
	return &destinations{
		queue: queue, third: third, probeSlots: make(chan struct{}, third), seed: maphash.MakeSeed(),
		unfinished: map[uint64]int{}, succeeded: map[uint64]bool{},
	}
}

// do passes a call to the queue, or returns false if its instance may have no more. retry is true if the call has failed
// before. call is told whether it has waited for a slot of the queue.
func (ds *destinations) do(key string, retry bool, call func(waited bool) (succeeded bool)) (accepted bool) {
	id := maphash.String(ds.seed, key)
	kind, accepted := ds.admit(id, retry)
	switch {
	case !accepted:
		return false
	case kind == probeCall:
		go func() { // it waits outside the queue, or probes could take all slots
			ds.probeSlots <- struct{}{}
			ds.queue.do(func(waited bool) {
				ds.finish(id, kind, call(waited))
				<-ds.probeSlots
			})
		}()
	default:
		ds.queue.do(func(waited bool) { ds.finish(id, kind, call(waited)) })
	}
	return true
}

// admit counts a call if there is room for it.
func (ds *destinations) admit(id uint64, retry bool) (kind callKind, ok bool) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	succeeded, known := ds.succeeded[id]
	failing := !succeeded && (known || retry) // after a takeover, only the call itself tells
	has, free := ds.unfinished[id], ds.third-ds.byKind[extraCall]
	switch {
	case failing:
		kind, ok = probeCall, has == 0 && ds.byKind[probeCall] < ds.third+maxWaitingProbes
	case has == 0:
		kind, ok = soleCall, true
	case succeeded: // a share of what is free leaves room for the next destination
		kind, ok = extraCall, has < free/2
	default: // it may be dead
		kind, ok = extraCall, has < free/20
	}
	if ok {
		ds.byKind[kind]++
		ds.unfinished[id]++
	}
	return kind, ok
}

func (ds *destinations) finish(id uint64, kind callKind, succeeded bool) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	ds.byKind[kind]--
	ds.unfinished[id]--
	if ds.unfinished[id] == 0 {
		delete(ds.unfinished, id)
	}
	if len(ds.succeeded) == maxDestinations { // after that, admit judges a destination as after a takeover
		clear(ds.succeeded)
	}
	ds.succeeded[id] = succeeded
}
