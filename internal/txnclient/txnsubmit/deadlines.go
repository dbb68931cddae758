package txnsubmit

import (
	"container/heap"
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// deadlines is a heap of the calls that do not block, the earliest deadline first.
type deadlines []*Call

func (d deadlines) Len() int           { return len(d) }
func (d deadlines) Less(i, j int) bool { return d[i].deadline.Before(d[j].deadline) }

func (d deadlines) Swap(i, j int) {
	d[i], d[j] = d[j], d[i]
	d[i].index, d[j].index = i, j
}

func (d *deadlines) Push(v any) {
	call := v.(*Call)
	call.index, *d = len(*d), append(*d, call)
}

func (d *deadlines) Pop() any {
	last := len(*d) - 1
	call := (*d)[last]
	(*d)[last], *d = nil, (*d)[:last]
	return call
}

// watch adds a call to c.deadlines. The caller holds c.mu.
func (c *Client) watch(call *Call) {
	heap.Push(&c.deadlines, call)
	if c.alarmAt.IsZero() || call.deadline.Before(c.alarmAt) {
		c.setAlarm(call.deadline)
	}
}

// setAlarm makes expire run at the given time. The caller holds c.mu.
func (c *Client) setAlarm(at time.Time) {
	c.alarmAt = at
	if c.alarm == nil {
		c.alarm = time.AfterFunc(time.Until(at), c.expire)
		return
	}
	c.alarm.Reset(time.Until(at))
}

// expire finishes the calls whose deadline has passed.
func (c *Client) expire() {
	var late []*Call
	c.mu.Lock()
	for now := time.Now(); len(c.deadlines) > 0 && !c.deadlines[0].deadline.After(now); {
		late = append(late, c.deadlines[0])
		c.remove(c.deadlines[0])
	}
	c.alarmAt = (time.Time{})
	if len(c.deadlines) > 0 {
		c.setAlarm(c.deadlines[0].deadline)
	}
	c.mu.Unlock()
	for _, call := range late {
		call.waiter.Finished(txn.Result{}, unknownOutcome(context.DeadlineExceeded, call.id))
	}
}
