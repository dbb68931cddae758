package processor

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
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

func causeOf(in *input) cause {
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
func (e *engine) about(v *rkcyv1.Visit) {
	h := v.GetTxn().GetHeaders()
	if len(h) == 0 {
		e.cause.traceparent, e.cause.tracestate = "", ""
		return
	}
	e.cause.traceparent, e.cause.tracestate = h[txnctx.HeaderTraceparent], h[txnctx.HeaderTracestate]
}

// stepObserver is told of the steps that an engine runs, on the engine's goroutine.
// The engine has no clock; a teller may have one.
type stepObserver interface {
	// stepBegins is called before a step runs, stepEnds behind it.
	stepBegins()
	stepEnds(observedStep)
}

// observedStep is one execution of a step. It is valid during the call only.
type observedStep struct {
	part    *partition
	command *command
	visit   *rkcyv1.Visit
	index   uint32
	cause   *cause
	// config is the version of the config sets that the handler saw.
	config uint64
	err    error
}

func (e *engine) stepBegins() {
	if e.cfg.observer != nil {
		e.cfg.observer.stepBegins()
	}
}

func (e *engine) stepEnds(p *partition, c *command, v *rkcyv1.Visit, i uint32, err error) {
	if e.cfg.observer == nil {
		return
	}
	s := observedStep{part: p, command: c, visit: v, index: i, cause: &e.cause, err: err}
	if e.config != nil {
		s.config = e.config.Version
	}
	e.cfg.observer.stepEnds(s)
}

// looked counts whether an instance was in memory.
func (s *Stats) looked(found bool) {
	if found {
		s.CacheHits++
	} else {
		s.CacheMisses++
	}
}

// ended counts the end of a transaction.
func (s *Stats) ended(r *rkcyv1.Response) {
	if code := int(r.GetError().GetCode()); code >= 0 && code < len(s.Ended) {
		s.Ended[code]++
	}
}

// total is what an engine did so far.
func (e *engine) total() Stats {
	s := e.stats
	s.Evicted = e.cache.evicted
	return s
}

// Waiting is what stands in partitions at one moment.
type Waiting struct {
	// Holds on instances; visits Parked behind them, and their size.
	Holds, Parked int
	ParkedBytes   int64
	// Stuck sagas, and those Calling another service.
	Stuck, Calling int
	// OldestMs is when the oldest transaction of holds and parked visits was
	// submitted, Unix ms; 0 if there is none.
	OldestMs int64
}

// Add returns the sum of two Waitings.
func (w Waiting) Add(o Waiting) Waiting {
	w.Holds, w.Parked, w.ParkedBytes, w.Stuck = w.Holds+o.Holds, w.Parked+o.Parked, w.ParkedBytes+o.ParkedBytes, w.Stuck+o.Stuck
	w.Calling += o.Calling
	w.older(o.OldestMs)
	return w
}

func (w *Waiting) older(ms int64) {
	if ms > 0 && (w.OldestMs == 0 || ms < w.OldestMs) {
		w.OldestMs = ms
	}
}

// waiting looks through all partitions. It takes time in proportion to what is
// there.
func (e *engine) waiting() (out Waiting) {
	for _, p := range e.order {
		for _, holds := range p.holds {
			out.Holds += len(holds)
			for _, h := range holds {
				out.older(h.age.SubmitMs)
			}
		}
		for _, s := range p.slots {
			s.queue.Each(func(w protocol.Waiting[*parked]) {
				out.Parked++
				out.older(w.Value.visit.GetTxn().GetSubmitTimeMs())
			})
		}
		for _, w := range p.timers.byKey {
			if w.stuck {
				out.Stuck++
			}
			if w.calling != nil {
				out.Calling++
			}
		}
		out.ParkedBytes += p.parkedBytes
	}
	return out
}

// waitingInterval is how often a worker looks what stands in its partitions.
const waitingInterval = 500 * time.Millisecond

// Owned returns the numbers of the partitions that the processor owns, by
// Concern. Safe for concurrent use.
func (p *Processor) Owned() map[string][]int32 {
	p.mu.Lock()
	defer p.mu.Unlock()
	out := map[string][]int32{}
	for _, w := range p.workers {
		for _, tp := range w.ownedPartitions() {
			name := p.served[tp.Topic].commands.def.Name
			out[name] = append(out[name], tp.Partition)
		}
	}
	return out
}

// Stats counts what an engine did since it was made.
type Stats struct {
	// Visits run, of which LocalVisits did not hop; Hops written to the log.
	Visits, LocalVisits, Hops uint64
	// Markers received, Changes written to storage topics.
	Markers, Changes uint64
	// Committed and Refused count ends of transactions that were decided here.
	Committed, Refused uint64
	// Parked and Deaths count conflicts; Duplicates what arrived twice.
	Parked, Deaths, Duplicates uint64
	// Early counts messages that were dropped because they followed a gap.
	Early uint64
	// Shed counts transactions refused because too much waits for the
	// database, Quarantined records in the error topic, Panics of handlers.
	Shed, Quarantined, Panics uint64
	// Undone counts sagas that went back, Stuck those whose compensation is
	// refused, Repeats claims of an idempotency key that was known.
	Undone, Stuck, Repeats uint64
	// KeyLookups counts idempotency keys that were looked up in the database.
	KeyLookups uint64
	// PassedOn counts what came late to topics of former generations.
	PassedOn uint64
	// Expired counts transactions whose deadline passed while they were parked.
	Expired uint64
	// Deferred counts messages that a full batch left for the next one.
	Deferred uint64
	// Loaded counts instances read from the database, Evicted those that made
	// room.
	Loaded, Evicted uint64
	// CacheHits and CacheMisses count visits from the log by whether their
	// instance was in memory.
	CacheHits, CacheMisses uint64
	// Ended counts ends of transactions by their code, 0 if they committed.
	Ended [15]uint64
}

// Add returns the sum of two Stats.
func (s Stats) Add(o Stats) Stats {
	ended := s.Ended
	for i := range ended {
		ended[i] += o.Ended[i]
	}
	return Stats{
		Visits: s.Visits + o.Visits, LocalVisits: s.LocalVisits + o.LocalVisits, Hops: s.Hops + o.Hops,
		Markers: s.Markers + o.Markers, Changes: s.Changes + o.Changes,
		Committed: s.Committed + o.Committed, Refused: s.Refused + o.Refused,
		Parked: s.Parked + o.Parked, Deaths: s.Deaths + o.Deaths, Duplicates: s.Duplicates + o.Duplicates,
		PassedOn: s.PassedOn + o.PassedOn, Early: s.Early + o.Early,
		Shed: s.Shed + o.Shed, Quarantined: s.Quarantined + o.Quarantined, Panics: s.Panics + o.Panics,
		Undone: s.Undone + o.Undone, Stuck: s.Stuck + o.Stuck, Repeats: s.Repeats + o.Repeats, KeyLookups: s.KeyLookups + o.KeyLookups,
		Deferred: s.Deferred + o.Deferred, Expired: s.Expired + o.Expired, Loaded: s.Loaded + o.Loaded,
		Evicted: s.Evicted + o.Evicted, CacheHits: s.CacheHits + o.CacheHits, CacheMisses: s.CacheMisses + o.CacheMisses, Ended: ended,
	}
}
