package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/txnlog/kafkalog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// What a Redrive leads to.
const (
	// OutcomeRedriven: it was sent. OutcomeDiscarded: it is not to be sent.
	OutcomeRedriven  = doneRedriven
	OutcomeDiscarded = doneDiscarded
	// OutcomeRefused: it cannot be redriven. outcomeHeld: not now, since an earlier
	// record of the same instance comes first.
	OutcomeRejected  = "rejected"
	outcomePostponed = "postponed"
)

func redriveDefaults(in *adminv1.RedriveRequest) *adminv1.RedriveRequest {
	in = proto.CloneOf(in)
	in.Limit = cmp.Or(in.GetLimit(), defaultBulk)
	in.Rate = cmp.Or(in.GetRate(), defaultRate)
	in.DeadlineMs = cmp.Or(in.GetDeadlineMs(), protocol.DefaultTimeout.Milliseconds())
	return in
}

// pick returns the records that a request names, by age. It reports an offset that
// there is not. Records with which something was done already are only named by their
// offset.
func pick(in *adminv1.RedriveRequest, all []*quarantined) ([]*quarantined, error) {
	var out []*quarantined
	missing := slices.Clone(in.GetOffsets())
	for _, q := range all {
		named := slices.Contains(in.GetOffsets(), q.offset)
		over := q.done != nil && (!q.begun() || !q.open())
		if in.GetConcern() != "" && q.concern != in.GetConcern() || len(in.GetOffsets()) > 0 && !named || len(in.GetOffsets()) == 0 && over {
			continue
		}
		missing = slices.DeleteFunc(missing, func(n int64) bool { return n == q.offset })
		at := q.q.GetTimeMs()
		if in.GetKey() != "" && string(q.q.GetKey()) != in.GetKey() || at < in.GetSinceMs() || in.GetUntilMs() > 0 && at > in.GetUntilMs() ||
			!strings.Contains(strings.ToLower(q.q.GetReason()), strings.ToLower(in.GetError())) {
			continue
		}
		out = append(out, q)
	}
	if len(missing) > 0 {
		return nil, txn.Errorf(errcode.NotFound, "Concern %s has no dead letter at offset %d", in.GetConcern(), missing[0]).
			With(errdetail.Concern, in.GetConcern())
	}
	slices.SortFunc(out, (*quarantined).compare)
	return out, nil
}

// Redrive implements adminv1.PlatformServiceServer. When ctx ends it returns what was
// done so far.
func (s *Service) Redrive(ctx context.Context, in *adminv1.RedriveRequest) (*adminv1.RedriveResponse, error) {
	return s.redrive(ctx, in, false)
}

// Discard implements adminv1.PlatformServiceServer.
func (s *Service) Discard(ctx context.Context, in *adminv1.RedriveRequest) (*adminv1.RedriveResponse, error) {
	return s.redrive(ctx, in, true)
}

// answerReserve is what is left of a caller's time to be answered in.
const answerReserve = time.Second

func (s *Service) redrive(ctx context.Context, in *adminv1.RedriveRequest, discard bool) (*adminv1.RedriveResponse, error) {
	if err := first(Check(in), s.catalog.checkConcern(in.GetConcern())); err != nil {
		return nil, err
	}
	if at, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, at.Add(-min(answerReserve, time.Until(at)/4)))
		defer cancel()
	}
	in = redriveDefaults(in)
	d := &redriver{cfg: &s.Config, in: in, discard: discard, out: &adminv1.RedriveResponse{}, log: newErrorLog(s.Router.Config())}
	var err error
	if d.reader, err = kafka.NewReader(s.Log); err != nil {
		return nil, err
	}
	defer d.reader.Close()
	if d.producer, err = kafka.NewProducer(s.Log); err != nil {
		return nil, err
	}
	defer d.producer.Close()
	if err := d.log.read(ctx, d.reader); err != nil {
		return nil, err
	}
	in.Offsets = d.log.firsts(in.GetConcern(), in.GetOffsets())
	picked, err := pick(in, d.log.all)
	if err != nil {
		return nil, err
	}
	if d.out.More = len(picked) > int(in.GetLimit()); d.out.More {
		picked = picked[:in.GetLimit()]
	}
	if in.GetDryRun() || len(picked) == 0 {
		return d.out, d.run(ctx, picked)
	}
	action := "redrive"
	if discard {
		action = "discard"
	}
	op, err := s.Begin(ctx, in.GetReason(), action, fmt.Sprintf("%d dead letters: %s", len(picked), filterText(in)), nil)
	if err != nil {
		return nil, err
	}
	d.out.AuditId = op.GetId()
	failure := d.run(ctx, picked)
	if ctx.Err() != nil {
		d.out.More, failure = true, nil // what was done so far is told
	}
	outcome := d.outcome()
	if failure != nil {
		failure = fmt.Errorf("%s, then failed: %w", outcome, failure)
		outcome = failure.Error()
	}
	if err := errors.Join(failure, s.End(ctx, op, outcome)); err != nil {
		return nil, err
	}
	return d.out, nil
}

// redriver goes through records.
type redriver struct {
	cfg      *Config
	in       *adminv1.RedriveRequest
	discard  bool
	out      *adminv1.RedriveResponse
	log      *errorLog
	reader   *kafka.Reader
	producer *kafka.Producer
	last     time.Time // when the last was sent
}

func (d *redriver) plan() plan {
	return plan{router: d.cfg.Router, now: time.Now(), timeout: d.deadline()}
}

func (d *redriver) deadline() time.Duration {
	return time.Duration(d.in.GetDeadlineMs()) * time.Millisecond
}

func (d *redriver) outcome() string {
	n := map[string]int{}
	for _, i := range d.out.GetItems() {
		n[i.GetOutcome()]++
	}
	var parts []string
	for _, o := range []string{OutcomeRedriven, OutcomeDiscarded, OutcomeRejected, outcomePostponed} {
		if n[o] > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n[o], o))
		}
	}
	if len(parts) == 0 {
		return "nothing done"
	}
	return strings.Join(parts, ", ")
}

func (d *redriver) run(ctx context.Context, picked []*quarantined) error {
	sent := map[int]txn.ID{}
	for _, r := range picked {
		if ctx.Err() != nil {
			d.out.More = true
			break
		}
		item, id, err := d.one(ctx, r)
		if err != nil {
			return err
		}
		d.out.Items = append(d.out.Items, item)
		if item.GetOutcome() == OutcomeRedriven && id != (txn.ID{}) {
			sent[len(d.out.Items)-1] = id
		}
	}
	if !d.in.GetWait() || d.in.GetDryRun() {
		return nil
	}
	for i, item := range d.out.GetItems() {
		if id, ok := sent[i]; ok && ctx.Err() == nil {
			state, failure, err := d.end(ctx, id, d.deadline()+itemTimeout)
			if err != nil {
				return err
			}
			item.State = state
			if failure != nil {
				item.Error = failure.Error()
			}
		}
	}
	return nil
}

// one does what can be done with a record. An error ends the whole.
func (d *redriver) one(ctx context.Context, r *quarantined) (*adminv1.RedriveItem, txn.ID, error) {
	item := &adminv1.RedriveItem{Concern: r.concern, Offset: r.offset, Outcome: OutcomeDiscarded}
	told := func(outcome string, why *txn.Error) (*adminv1.RedriveItem, txn.ID, error) {
		item.Outcome, item.Error = outcome, why.Error()
		return item, txn.ID{}, nil
	}
	note := &rkcyv1.Redrive{Offset: r.offset, Discarded: d.discard, Author: d.cfg.Author(ctx), Reason: d.in.GetReason()}
	id := txn.ID{}
	if d.discard {
		if r.done != nil {
			return told(OutcomeRejected, r.errDone())
		}
	} else {
		s, why := d.plan().prepare(r)
		if why != nil {
			return told(OutcomeRejected, why)
		}
		held, err := d.awaitTurn(ctx, r)
		if err != nil {
			return item, id, err
		}
		if held != nil {
			return told(outcomePostponed, held)
		}
		item.Outcome = OutcomeRedriven
		if id = s.id; id != (txn.ID{}) {
			item.TxnId = id.String()
		}
		if s.fresh {
			note.TxnId = id[:]
		}
	}
	if d.in.GetDryRun() {
		note.Sent = true
		r.note(note, 0, time.Now().UnixMilli())
		return item, id, nil
	}
	why, err := d.act(ctx, r, note)
	if why != nil {
		return told(OutcomeRejected, why)
	}
	return item, id, err
}

// act does it: the first note on a record decides who may, and the last one says that it was
// done. What happens in between can happen again (docs/design/dead-letters.md).
func (d *redriver) act(ctx context.Context, r *quarantined, note *rkcyv1.Redrive) (refused *txn.Error, err error) {
	if pause := time.Second/time.Duration(d.in.GetRate()) - time.Since(d.last); pause > 0 {
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil, txn.Errorf(errcode.DeadlineExceeded, "the deadline passed before dead letter %s was sent", r.place())
		}
	}
	d.last = time.Now()
	// What is begun is ended, also if the caller does not wait any more.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), itemTimeout)
	defer cancel()
	failpoint.Hit(failpoint.RedriveBefore)
	if r.done == nil {
		at, err := d.tell(ctx, r, note)
		if err != nil {
			return nil, err
		}
		if r.decidedAt != at {
			return r.errDone(), nil
		}
	}
	if d.discard {
		return nil, nil
	}
	failpoint.Hit(failpoint.RedriveRecorded)
	s, refused := d.plan().prepare(r)
	if refused != nil {
		return refused, nil
	}
	if _, err := d.producer.Deliver(ctx, s.records).Wait(ctx); err != nil {
		return nil, kafkalog.Unavailable(fmt.Errorf("dead letter %s may or may not have been sent; it is safe to redrive it again: %w", r.place(), err))
	}
	failpoint.Hit(failpoint.RedriveSent)
	note.Sent = true
	_, err = d.tell(ctx, r, note)
	return nil, err
}

// tell appends a note, and reads up to it, so that what others have noted before is known. The
// acknowledgement proves that the topic goes that far.
func (d *redriver) tell(ctx context.Context, r *quarantined, note *rkcyv1.Redrive) (at int64, err error) {
	rec, err := d.plan().note(r, note)
	if err != nil {
		return 0, err
	}
	last, err := d.producer.Deliver(ctx, []record.Record{rec}).Wait(ctx)
	if err != nil {
		return 0, kafkalog.Unavailable(fmt.Errorf("the redrive note for dead letter %s may or may not have been written; try again: %w", r.place(), err))
	}
	at = last[record.TopicPartition{Topic: rec.Topic}]
	return at, d.log.readPast(ctx, d.reader, rec.Topic, at+1)
}

// awaitTurn waits until those of the same instances that come before a record have
// ended.
func (d *redriver) awaitTurn(ctx context.Context, r *quarantined) (held *txn.Error, err error) {
	for waited := map[*quarantined]bool{}; ; {
		after, held := d.plan().turn(d.log.all, r)
		if held != nil || d.in.GetDryRun() {
			return held, nil
		}
		more := false
		for _, o := range after {
			if waited[o] {
				continue
			}
			waited[o] = true
			if id, ok := o.became(); ok {
				more = true
				if held, err := d.awaitEnd(ctx, r, o, id); held != nil || err != nil {
					return held, err
				}
			}
		}
		if !more {
			return nil, nil
		}
		// It may have been quarantined again.
		if err := d.log.read(ctx, d.reader); err != nil {
			return nil, err
		}
	}
}

// awaitEnd waits for the end of a transaction that an earlier record has become.
func (d *redriver) awaitEnd(ctx context.Context, r, earlier *quarantined, id txn.ID) (held *txn.Error, err error) {
	state, _, err := d.end(ctx, id, d.deadline()+itemTimeout)
	switch old := time.Since(time.UnixMilli(earlier.doneMs)) > maxDeadline+itemTimeout; {
	case err != nil:
		return nil, err
	case state == adminv1.TransactionStatus_STATE_COMMITTED, state == adminv1.TransactionStatus_STATE_ABORTED:
	case state == adminv1.TransactionStatus_STATE_UNKNOWN && old: // its deadline has passed, and its answer was deleted
	default:
		return txn.Errorf(errcode.FailedPrecondition, "the older dead letter %s involves the same instance and was redriven as transaction %v, which has no outcome yet (it is %s); try again later",
			earlier.place(), id, StateText(state)).With(errdetail.Concern, r.concern), nil
	}
	return nil, nil
}

// end waits for the end of a transaction.
func (d *redriver) end(ctx context.Context, id txn.ID, limit time.Duration) (adminv1.TransactionStatus_State, error, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	log, err := d.cfg.openLog()
	if err != nil {
		return 0, nil, err
	}
	defer log.close()
	t, err := log.await(ctx, id)
	if err != nil {
		return 0, nil, err
	}
	if failure := t.Outcome.Response.GetError(); failure != nil {
		return statusState(t.State()), protocol.ErrorFromProto(failure), nil
	}
	return statusState(t.State()), nil, nil
}

// settings are fields of requests that say how something is done, not with what.
var settings = map[protoreflect.Name]bool{"dry_run": true, "reason": true, "limit": true, "rate": true, "deadline_ms": true, "wait": true, "all": true, "page_size": true, "page_token": true}

// filterText says with what something is done: the filter of a request.
func filterText(in proto.Message) string {
	var parts []string
	m := in.ProtoReflect()
	for i := range m.Descriptor().Fields().Len() {
		fd := m.Descriptor().Fields().Get(i)
		if !m.Has(fd) || settings[fd.Name()] {
			continue
		}
		name, value := string(fd.Name()), m.Get(fd).String()
		switch {
		case fd.IsList():
			value = strings.TrimSuffix(strings.TrimPrefix(value, "["), "]")
		case name == "since_ms" || name == "until_ms":
			value = time.UnixMilli(m.Get(fd).Int()).UTC().Format(time.RFC3339)
		case strings.HasSuffix(name, "_ms"):
			value = (time.Duration(m.Get(fd).Int()) * time.Millisecond).String()
		}
		parts = append(parts, strings.TrimSuffix(name, "_ms")+"="+value)
	}
	if len(parts) == 0 {
		return "all"
	}
	return strings.Join(parts, " ")
}
