package engine

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/record"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// cause is what the engine works on: which record it came with, and the trace
// that the records belong to that it leads to.
type cause struct {
	// offset of the record, and when it came into the log: zero where none came.
	offset int64
	at     time.Time
	// parked: it has waited behind a hold, or for a time.
	parked bool
	// Headers of the trace, empty if it is not sampled.
	traceparent, tracestate string
}

// noCause is that of what did not come with a record.
func noCause() cause { return cause{} }

func causeOf(in *message) cause {
	c := cause{offset: in.record.Offset, at: in.record.Time}
	if len(in.record.Headers) > 0 {
		if c.traceparent = in.record.Header(txnctx.HeaderTraceparent); !txnctx.Sampled(c.traceparent) {
			c.traceparent = ""
		} else {
			c.tracestate = in.record.Header(txnctx.HeaderTracestate)
		}
	}
	return c
}

// again is the cause of a visit that was put aside.
func (c cause) again() cause {
	c.parked = true
	return c
}

// headers returns those of the records that follow; nil without a trace.
func (c *cause) headers() []record.Header {
	if c.traceparent == "" {
		return nil
	}
	out := []record.Header{{Key: txnctx.HeaderTraceparent, Value: []byte(c.traceparent)}}
	if c.tracestate != "" {
		out = append(out, record.Header{Key: txnctx.HeaderTracestate, Value: []byte(c.tracestate)})
	}
	return out
}

// about makes records that follow part of the trace of a visit's transaction.
func (e *Engine) about(v *rkcyv1.Visit) {
	h := v.GetTxn().GetHeaders()
	if len(h) == 0 {
		e.cause.traceparent, e.cause.tracestate = "", ""
		return
	}
	e.cause.traceparent, e.cause.tracestate = h[txnctx.HeaderTraceparent], h[txnctx.HeaderTracestate]
}

// Observer is notified of each execution of a transaction step, on the engine's goroutine. Unlike
// the engine, it may read a clock.
type Observer interface {
	Started()
	Finished(Execution)
}

// Execution describes one execution of a transaction step.
type Execution struct {
	Partition record.TopicPartition
	Command   *Command
	// Visit is valid only during the call of the Observer.
	Visit *rkcyv1.Visit
	// Index is the index of the step in its transaction.
	Index uint32
	// Offset and Time are those of the record that brought the visit. Time is zero if the visit was
	// passed on in memory, and Offset is negative for a Submission.
	Offset int64
	Time   time.Time
	// Waited is set if the visit has waited for a lock or a timer.
	Waited bool
	// ConfigVersion is the version of the config instances that the handler saw.
	ConfigVersion uint64
	Err           error
}

func (e *Engine) stepBegins() {
	if e.cfg.Observer != nil {
		e.cfg.Observer.Started()
	}
}

func (e *Engine) stepEnds(p *partition, c *Command, v *rkcyv1.Visit, i uint32, err error) {
	if e.cfg.Observer == nil {
		return
	}
	s := Execution{Partition: p.tp, Command: c, Visit: v, Index: i, Offset: e.cause.offset, Time: e.cause.at, Waited: e.cause.parked, Err: err}
	if e.config != nil {
		s.ConfigVersion = e.config.Version
	}
	e.cfg.Observer.Finished(s)
}
