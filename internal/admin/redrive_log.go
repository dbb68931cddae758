package admin

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/txnlog/kafkalog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// quarantined is a record of an error topic, and what was done with it.
type quarantined struct {
	concern string
	offset  int64
	q       *rkcyv1.DeadLetter
	// done is the note on it that decides, nil if nothing was done yet, and decidedAt its offset.
	// It is of begunMs, and the last word on the record of doneMs.
	done            *rkcyv1.Redrive
	decidedAt       int64
	begunMs, doneMs int64

	// visit is what it has of a transaction, nil if it has none or cannot be read;
	// other is any other record that can be read, and fault says why none can.
	visit *rkcyv1.Visit
	other *rkcyv1.ProcessRecord
	fault error
	age   protocol.Age
	on    []instance
}

// newQuarantined reads what is in a quarantined record.
func newQuarantined(concern string, offset int64, q *rkcyv1.DeadLetter) *quarantined {
	r := &quarantined{concern: concern, offset: offset, q: q, age: protocol.Age{SubmitMs: cmp.Or(q.GetRecordTimeMs(), q.GetTimeMs())}}
	if q.GetTxn() != nil {
		r.visit = &rkcyv1.Visit{Txn: q.GetTxn(), Attempt: 1}
		r.check()
	} else if q.GetSource() == "" {
		r.read()
	}
	if r.visit == nil || r.fault != nil {
		r.visit = nil
		if key := string(q.GetKey()); key != "" {
			r.on = []instance{{cmp.Or(q.GetSource(), concern), key}} // no Concern has the name of a source, or they wait for each other
		}
		return r
	}
	r.age = protocol.AgeOf(r.visit.GetTxn())
	for _, s := range r.visit.GetTxn().GetSteps() {
		if at := (instance{s.GetConcern(), s.GetKey()}); !slices.Contains(r.on, at) {
			r.on = append(r.on, at)
		}
	}
	return r
}

func (r *quarantined) check() {
	if err := protocol.CheckWire(r.visit.GetTxn()); err != nil && !failpoint.Off(failpoint.WireCheck) {
		r.fault = err
		return
	}
	r.fault = protocol.CheckVisit(r.visit)
}

// read reads the record as it was on its process topic.
func (r *quarantined) read() {
	pr := &rkcyv1.ProcessRecord{}
	if r.fault = proto.Unmarshal(r.q.GetValue(), pr); r.fault != nil {
		return
	}
	switch k := pr.GetKind().(type) {
	case *rkcyv1.ProcessRecord_Visit:
		r.visit = k.Visit
		if r.q.GetDisposition() != rkcyv1.Disposition_DISPOSITION_UNREADABLE {
			// Only its transaction counts, which starts again.
			r.visit = &rkcyv1.Visit{Txn: k.Visit.GetTxn(), Attempt: 1}
		}
		r.check()
		return
	case *rkcyv1.ProcessRecord_Marker:
		_, r.fault = protocol.IDFromBytes(k.Marker.GetTxnId())
	case *rkcyv1.ProcessRecord_Cancel:
		_, r.fault = protocol.IDFromBytes(k.Cancel.GetTxnId())
	case *rkcyv1.ProcessRecord_Retry:
		_, r.fault = protocol.IDFromBytes(k.Retry.GetTxnId())
	case *rkcyv1.ProcessRecord_Outcome, *rkcyv1.ProcessRecord_Related:
	default:
		r.fault = txn.Errorf(errcode.InvalidArgument, "unknown kind of record")
	}
	if r.fault == nil {
		r.other = pr
	}
}

// begun says that it is not known whether what a redrive leads to was sent.
func (r *quarantined) begun() bool {
	return r.done != nil && !r.done.GetDiscarded() && !r.done.GetSent()
}

// open says that the record may still be redriven, so that others wait for it.
func (r *quarantined) open() bool {
	f := r.q.GetDisposition()
	return (f == rkcyv1.Disposition_DISPOSITION_ABORTED || f == rkcyv1.Disposition_DISPOSITION_UNREADABLE) && (r.done == nil || r.begun())
}

// note takes a note on the record: the first decides, and a later one can only say that what it
// announces was sent.
func (r *quarantined) note(n *rkcyv1.Redrive, offset, timeMs int64) {
	switch {
	case r.done == nil:
		r.done, r.decidedAt, r.begunMs, r.doneMs = n, offset, timeMs, timeMs
	case r.begun() && n.GetSent():
		r.done, r.doneMs = proto.CloneOf(r.done), timeMs
		r.done.Sent = true
	}
}

// before orders by age: of two that share an instance the first goes first.
func (r *quarantined) before(o *quarantined) bool { return r.compare(o) < 0 }

func (r *quarantined) compare(o *quarantined) int {
	switch {
	case r.age.Older(o.age):
		return -1
	case o.age.Older(r.age):
		return 1
	}
	return cmp.Or(cmp.Compare(r.concern, o.concern), cmp.Compare(r.offset, o.offset))
}

func (r *quarantined) shares(o *quarantined) (instance, bool) {
	for _, at := range r.on {
		if slices.Contains(o.on, at) {
			return at, true
		}
	}
	return instance{}, false
}

// errorLog is what the error topics have, up to where they were read.
type errorLog struct {
	names  topology.Names
	topics map[string]string // Concern by topic
	next   map[string]int64  // by topic
	all    []*quarantined
	at     map[string]map[int64]*quarantined // by Concern and offset
	had    map[numbered]*quarantined
}

// numbered tells records apart that are in a topic more than once.
type numbered struct {
	topic          string
	writer, number uint64
}

func newErrorLog(p *rkcyv1.PlatformConfig) *errorLog {
	l := &errorLog{names: topology.NewNames(p), topics: map[string]string{}, next: map[string]int64{}, at: map[string]map[int64]*quarantined{}, had: map[numbered]*quarantined{}}
	for _, c := range p.GetConcerns() {
		l.topics[l.names.DeadLetterTopic(c.GetName())] = c.GetName()
		l.at[c.GetName()] = map[int64]*quarantined{}
	}
	return l
}

// add takes a record of an error topic in. One that is none is passed over: nobody
// can redrive it.
func (l *errorLog) add(r record.Record) {
	concern, known := l.topics[r.Topic]
	if !known {
		return
	}
	l.next[r.Topic] = r.Offset + 1
	id := numbered{r.Topic, r.Writer, r.Sequence}
	if again := l.had[id]; again != nil {
		l.at[concern][r.Offset] = again
		return
	}
	q := &rkcyv1.DeadLetter{}
	if err := proto.Unmarshal(r.Value, q); err != nil {
		return
	}
	if note := q.GetRedrive(); note != nil {
		if of := l.at[concern][note.GetOffset()]; of != nil {
			of.note(note, r.Offset, q.GetTimeMs())
		}
		return
	}
	n := newQuarantined(concern, r.Offset, q)
	l.all = append(l.all, n)
	l.at[concern][r.Offset] = n
	if r.Sequence != 0 {
		l.had[id] = n
	}
}

// firsts returns the offsets at which records that come again were at first.
func (l *errorLog) firsts(concern string, offsets []int64) []int64 {
	out := slices.Clone(offsets)
	for i, offset := range out {
		if q := l.at[concern][offset]; q != nil {
			out[i] = q.offset
		}
	}
	return out
}

// read reads on to the high watermarks.
func (l *errorLog) read(ctx context.Context, reader *kafka.Reader) error {
	for topic := range l.topics {
		if err := l.readPast(ctx, reader, topic, 0); err != nil {
			return err
		}
	}
	return nil
}

// readPast reads on in one topic, to an offset that is known to be reached at least.
func (l *errorLog) readPast(ctx context.Context, reader *kafka.Reader, topic string, least int64) error {
	from, begun := l.next[topic]
	if !begun {
		from = kafka.OffsetBeginning
	}
	end, err := reader.ReadPast(ctx, record.TopicPartition{Topic: topic}, from, least, func(r record.Record) error {
		l.add(r)
		return nil
	})
	if err != nil {
		return kafkalog.Unavailable(err)
	}
	l.next[topic] = max(l.next[topic], end)
	return nil
}
