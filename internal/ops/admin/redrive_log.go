package admin

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/kafkalog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// deadLetter is a dead letter together with the state of its redrive.
type deadLetter struct {
	concern string
	offset  int64
	message *rkcyv1.DeadLetter
	// decision is the first redrive note for this dead letter, which records whether it is redriven
	// or discarded. It is nil if no note exists. Its Sent field is set once a later note confirms
	// the send.
	decision *rkcyv1.Redrive
	// decisionOffset is the offset of the first note.
	decisionOffset int64
	// updateMs is the time of the last note that took effect.
	updateMs int64

	// visit is the visit that the dead letter contains, or nil if it contains no valid visit.
	visit *rkcyv1.Visit
	// keyUnchecked is true if that visit had yet to pass the check of its idempotency key.
	keyUnchecked bool
	// other is the process record that the dead letter contains, if the record is valid and is not
	// a visit.
	other *rkcyv1.ProcessRecord
	// decodeErr is set if the record is malformed.
	decodeErr error
	age       txnstate.Age
	// instances lists the instances that the dead letter is known to affect: a function may go on to call
	// others. Dead letters that share an instance are redriven in order.
	instances []instance
}

// newDeadLetter decodes the record inside a dead letter.
func newDeadLetter(concern string, offset int64, q *rkcyv1.DeadLetter) *deadLetter {
	r := &deadLetter{concern: concern, offset: offset, message: q, age: txnstate.Age{SubmitMs: cmp.Or(q.GetRecordTimeMs(), q.GetTimeMs())}}
	if q.GetTxn() != nil {
		r.visit = r.unstarted(q.GetTxn(), nil)
		r.checkVisit()
	} else if q.GetSource() == "" {
		r.decode()
	}
	if r.visit == nil || r.decodeErr != nil {
		r.visit = nil
		if key := string(q.GetKey()); key != "" {
			// If a source has the same name as a Concern, their keys can collide. A collision only
			// makes one redrive wait for another unnecessarily.
			r.instances = []instance{{cmp.Or(q.GetSource(), concern), key}}
		}
		return r
	}
	r.age = txnstate.AgeOf(r.visit)
	for _, at := range instancesOf(append(txnstate.NamedBy(r.visit), txnstate.Named(nil, q.GetCalls())...)) {
		if !slices.Contains(r.instances, at) {
			r.instances = append(r.instances, at)
		}
	}
	return r
}

// unstarted returns a visit of t that has made no progress. Its target only makes it valid; a redrive chooses another.
func (r *deadLetter) unstarted(t *rkcyv1.Transaction, hints []*rkcyv1.Step) *rkcyv1.Visit {
	return &rkcyv1.Visit{Txn: t, Attempt: 1, Hints: hints, Target: txnstate.Place(r.concern, "unstarted")}
}

func (r *deadLetter) checkVisit() {
	if err := txnstate.CheckWire(r.visit.GetTxn()); err != nil {
		r.decodeErr = err
		return
	}
	r.decodeErr = txnstate.CheckVisit(r.visit)
}

// decode decodes the dead letter's value as a process record.
func (r *deadLetter) decode() {
	pr := &rkcyv1.ProcessRecord{}
	r.decodeErr = proto.Unmarshal(r.message.GetValue(), pr)
	if r.decodeErr != nil {
		return
	}
	switch k := pr.GetKind().(type) {
	case *rkcyv1.ProcessRecord_Visit:
		r.visit, r.keyUnchecked = k.Visit, k.Visit.GetCheckIdempotency()
		if r.message.GetDisposition() != rkcyv1.Disposition_DISPOSITION_UNREADABLE {
			// A redrive restarts this transaction from the beginning, so keep only the transaction and drop the progress
			// that the visit records.
			r.visit = r.unstarted(k.Visit.GetTxn(), k.Visit.GetHints())
		}
		r.checkVisit()
		return
	case *rkcyv1.ProcessRecord_Marker:
		_, r.decodeErr = txnstate.IDFromBytes(k.Marker.GetTxnId())
	case *rkcyv1.ProcessRecord_Cancel:
		_, r.decodeErr = txnstate.IDFromBytes(k.Cancel.GetTxnId())
	case *rkcyv1.ProcessRecord_Retry:
		_, r.decodeErr = txnstate.IDFromBytes(k.Retry.GetTxnId())
	case *rkcyv1.ProcessRecord_Outcome:
	default:
		r.decodeErr = txn.Errorf(errcode.InvalidArgument, "unknown kind of record; a newer program may have written it")
	}
	if r.decodeErr == nil {
		r.other = pr
	}
}

// unconfirmed reports whether a redrive has started, but may not have sent its record.
func (r *deadLetter) unconfirmed() bool {
	return r.decision != nil && !r.decision.GetDiscarded() && !r.decision.GetSent()
}

// pending reports whether the dead letter may still be redriven. If so, newer dead letters for the
// same instances must wait for it.
func (r *deadLetter) pending() bool {
	f := r.message.GetDisposition()
	return (f == rkcyv1.Disposition_DISPOSITION_ABORTED || f == rkcyv1.Disposition_DISPOSITION_UNREADABLE) &&
		(r.decision == nil || r.unconfirmed())
}

// applyNote applies a redrive note to r. The first note determines whether r is redriven or
// discarded; a later note can only confirm that the redrive was sent.
func (r *deadLetter) applyNote(n *rkcyv1.Redrive, offset, timeMs int64) {
	switch {
	case r.decision == nil:
		r.decision, r.decisionOffset, r.updateMs = n, offset, timeMs
	case r.unconfirmed() && n.GetSent():
		r.decision, r.updateMs = proto.CloneOf(r.decision), timeMs
		r.decision.Sent = true
	}
}

// before reports whether r is older than o. If they share an instance, the older is redriven first.
func (r *deadLetter) before(o *deadLetter) bool { return r.compare(o) < 0 }

func (r *deadLetter) compare(o *deadLetter) int {
	switch {
	case r.age.Older(o.age):
		return -1
	case o.age.Older(r.age):
		return 1
	}
	return cmp.Or(cmp.Compare(r.concern, o.concern), cmp.Compare(r.offset, o.offset))
}

func (r *deadLetter) sharedInstance(o *deadLetter) (instance, bool) {
	for _, at := range r.instances {
		if slices.Contains(o.instances, at) {
			return at, true
		}
	}
	return instance{}, false
}

// deadLetterLog holds the contents of all dead-letter topics, as far as they have been read.
type deadLetterLog struct {
	names      topology.Names
	topics     map[string]string // Concern by topic
	next       map[string]int64  // next offset by topic
	all        []*deadLetter
	byOffset   map[string]map[int64]*deadLetter // by Concern and offset
	bySequence map[sequenceKey]*deadLetter
}

// sequenceKey identifies a record, so that duplicates can be recognized.
type sequenceKey struct {
	topic            string
	writer, sequence uint64
}

func newDeadLetterLog(p *rkcyv1.PlatformConfig) *deadLetterLog {
	l := &deadLetterLog{
		names: topology.NewNames(p), topics: map[string]string{}, next: map[string]int64{},
		byOffset: map[string]map[int64]*deadLetter{}, bySequence: map[sequenceKey]*deadLetter{},
	}
	for _, c := range p.GetConcerns() {
		l.topics[l.names.DeadLetterTopic(c.GetName())] = c.GetName()
		l.byOffset[c.GetName()] = map[int64]*deadLetter{}
	}
	return l
}

// add applies a record of a dead-letter topic. It skips malformed records, which cannot be
// redriven.
func (l *deadLetterLog) add(r logrecord.Record) {
	concern, known := l.topics[r.Topic]
	if !known {
		return
	}
	l.next[r.Topic] = r.Offset + 1
	id := sequenceKey{r.Topic, r.Writer, r.Sequence}
	if again := l.bySequence[id]; again != nil {
		l.byOffset[concern][r.Offset] = again
		return
	}
	q := &rkcyv1.DeadLetter{}
	if err := proto.Unmarshal(r.Value, q); err != nil {
		return
	}
	if note := q.GetRedrive(); note != nil {
		if of := l.byOffset[concern][note.GetOffset()]; of != nil {
			of.applyNote(note, r.Offset, q.GetTimeMs())
		}
		return
	}
	n := newDeadLetter(concern, r.Offset, q)
	l.all = append(l.all, n)
	l.byOffset[concern][r.Offset] = n
	if r.Sequence != 0 {
		l.bySequence[id] = n
	}
}

// originalOffsets replaces the offset of each duplicate with the offset of its first copy.
func (l *deadLetterLog) originalOffsets(concern string, offsets []int64) []int64 {
	out := slices.Clone(offsets)
	for i, offset := range out {
		if q := l.byOffset[concern][offset]; q != nil {
			out[i] = q.offset
		}
	}
	return out
}

// read reads all topics up to their high watermarks.
func (l *deadLetterLog) read(ctx context.Context, reader *kafka.Reader) error {
	for topic := range l.topics {
		if err := l.readPast(ctx, reader, topic, 0); err != nil {
			return err
		}
	}
	return nil
}

// readPast reads one topic up to its high watermark or the given offset, whichever is greater.
func (l *deadLetterLog) readPast(ctx context.Context, reader *kafka.Reader, topic string, least int64) error {
	from, begun := l.next[topic]
	if !begun {
		from = kafka.OffsetBeginning
	}
	end, err := reader.ReadPast(ctx, logrecord.TopicPartition{Topic: topic}, from, least, func(r logrecord.Record) error {
		l.add(r)
		return nil
	})
	if err != nil {
		return kafkalog.Unavailable(err)
	}
	l.next[topic] = max(l.next[topic], end)
	return nil
}
