package txnsubmit

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Nearly all calls finish long before their deadlines, so nothing keeps those in order. One timer fires at the earliest
// deadline that it knows of, and a sweep then finds the late calls and the next deadline.

// sweepRest is the pause after a sweep, for each waiting call. It keeps a client with short timeouts from making the
// edge sweep all the time, and lets a call of a full edge end a few milliseconds late.
const sweepRest = time.Microsecond

// watch makes expire run at the given deadline, or as soon after it as it may. The caller holds c.mu.
func (c *Client) watch(deadline time.Time) {
	if deadline.Before(c.restUntil) {
		deadline = c.restUntil
	}
	if !c.alarmAt.IsZero() && !deadline.Before(c.alarmAt) {
		return
	}
	c.alarmAt = deadline
	if c.alarm == nil {
		c.alarm = time.AfterFunc(time.Until(deadline), c.expire)
		return
	}
	c.alarm.Reset(time.Until(deadline))
}

// expire finishes the calls whose deadline has passed.
func (c *Client) expire() {
	var late []*Call
	c.mu.Lock()
	now := time.Now()
	c.alarmAt, c.restUntil = time.Time{}, now.Add(time.Duration(len(c.waiting))*sweepRest)
	for _, call := range c.waiting {
		switch {
		case call.deadline.IsZero(): // its caller watches a context
		case call.deadline.After(now):
			c.watch(call.deadline)
		default:
			late = append(late, call)
			c.remove(call)
		}
	}
	c.mu.Unlock()
	for _, call := range late {
		call.waiter.Finished(txn.Result{}, unknownOutcome(context.DeadlineExceeded, call.id))
	}
}
