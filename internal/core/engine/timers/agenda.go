package timers

import "container/heap"

// An agenda orders the holders of one instance. Only the first can become due, and it stays first until its call has
// ended, so the calls take effect one after the other. See docs/design/sagas.md#the-order-of-calls.
type agenda = timerHeap[byAgenda]

// joinAgenda adds a holder to the agenda of its instance.
func (q *Queue) joinAgenda(t *Timer) {
	a := q.holders.agendas[t.Key]
	if a == nil {
		a = &agenda{}
		q.holders.agendas[t.Key] = a
	} else {
		q.Unschedule(a.first()) // t may take its place
	}
	heap.Push(a, t)
	q.Schedule(a.first(), a.first().DueMs)
}

// leaveAgenda removes a holder from its agenda, and lets the next one become due.
func (q *Queue) leaveAgenda(t *Timer) {
	q.Unschedule(t)
	a := q.holders.agendas[t.Key]
	heap.Remove(a, t.holder.agendaIndex)
	if a.Len() == 0 {
		delete(q.holders.agendas, t.Key)
		return
	}
	q.Schedule(a.first(), a.first().DueMs)
}

// isBehind reports whether t is a holder that waits for another call of its instance.
func (t *Timer) isBehind() bool { return t.holder != nil && t.holder.agendaIndex > 0 }
