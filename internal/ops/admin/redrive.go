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
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/kafkalog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Values of RedriveItem.outcome.
const (
	// OutcomeRedriven means that the dead letter was sent.
	OutcomeRedriven = stateRedriven
	// OutcomeDiscarded means that the dead letter will never be sent.
	OutcomeDiscarded = stateDiscarded
	// OutcomeRejected means that the dead letter cannot be redriven or discarded.
	OutcomeRejected = "rejected"
	// outcomePostponed means that an older dead letter of the same instance must be handled first.
	outcomePostponed = "postponed"
)

func redriveDefaults(in *adminv1.RedriveRequest) *adminv1.RedriveRequest {
	in = proto.CloneOf(in)
	in.Limit = cmp.Or(in.GetLimit(), defaultBulk)
	in.Rate = cmp.Or(in.GetRate(), defaultRate)
	in.DeadlineMs = cmp.Or(in.GetDeadlineMs(), quantity.CeilMs(txnstate.DefaultTimeout))
	return in
}

// selectDeadLetters returns the dead letters that a request selects, oldest first. Dead letters
// that were already redriven or discarded are included only if the request lists their offsets. It
// returns an error if a listed offset is not that of a dead letter.
func selectDeadLetters(in *adminv1.RedriveRequest, all []*deadLetter) ([]*deadLetter, error) {
	var out []*deadLetter
	missing := slices.Clone(in.GetOffsets())
	for _, q := range all {
		named := slices.Contains(in.GetOffsets(), q.offset)
		over := q.decision != nil && (!q.unconfirmed() || !q.pending())
		if in.GetConcern() != "" && q.concern != in.GetConcern() || len(in.GetOffsets()) > 0 && !named ||
			len(in.GetOffsets()) == 0 && over {
			continue
		}
		missing = slices.DeleteFunc(missing, func(n int64) bool { return n == q.offset })
		at := q.message.GetTimeMs()
		if in.GetKey() != "" && string(q.message.GetKey()) != in.GetKey() || at < in.GetSinceMs() ||
			in.GetUntilMs() > 0 && at > in.GetUntilMs() ||
			!strings.Contains(strings.ToLower(q.message.GetReason()), strings.ToLower(in.GetError())) {
			continue
		}
		out = append(out, q)
	}
	if len(missing) > 0 {
		return nil, txn.Errorf(errcode.NotFound, "Concern %s has no dead letter at offset %d", in.GetConcern(), missing[0]).
			With(errdetail.Concern, in.GetConcern())
	}
	slices.SortFunc(out, (*deadLetter).compare)
	return out, nil
}

// Redrive implements adminv1.PlatformServiceServer. If ctx ends early, it returns the items done so
// far.
func (s *deadLetterAPI) Redrive(ctx context.Context, in *adminv1.RedriveRequest) (*adminv1.RedriveResponse, error) {
	return s.redrive(ctx, in, false)
}

// Discard implements adminv1.PlatformServiceServer.
func (s *deadLetterAPI) Discard(ctx context.Context, in *adminv1.RedriveRequest) (*adminv1.RedriveResponse, error) {
	return s.redrive(ctx, in, true)
}

// responseReserve is the part of a caller's timeout that is reserved for sending the response.
const responseReserve = time.Second

// sendTimeout bounds the writes for one dead letter.
const sendTimeout = 10 * time.Second

func (s *deadLetterAPI) redrive(ctx context.Context, in *adminv1.RedriveRequest, discard bool) (*adminv1.RedriveResponse, error) {
	if err := firstError(Check(in), s.catalog.checkConcern(in.GetConcern())); err != nil {
		return nil, err
	}
	if at, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, at.Add(-min(responseReserve, time.Until(at)/4)))
		defer cancel()
	}
	in = redriveDefaults(in)
	d := &redriver{cfg: s.Config, in: in, discard: discard, out: &adminv1.RedriveResponse{}, log: newDeadLetterLog(s.Router.Config())}
	var err error
	d.reader, err = kafka.NewReader(s.Log)
	if err != nil {
		return nil, err
	}
	defer d.reader.Close()
	d.producer, err = kafka.NewProducer(s.Log)
	if err != nil {
		return nil, err
	}
	defer d.producer.Close()
	if err := d.log.read(ctx, d.reader); err != nil {
		return nil, err
	}
	in.Offsets = d.log.originalOffsets(in.GetConcern(), in.GetOffsets())
	selected, err := selectDeadLetters(in, d.log.all)
	if err != nil {
		return nil, err
	}
	d.out.More = len(selected) > int(in.GetLimit())
	if d.out.More {
		selected = selected[:in.GetLimit()]
	}
	if in.GetDryRun() || len(selected) == 0 {
		return d.out, d.run(ctx, selected)
	}
	action := "redrive"
	if discard {
		action = "discard"
	}
	op, err := s.audit.Begin(ctx, in.GetReason(), action, count(len(selected), "dead letter")+": "+filterText(in), nil)
	if err != nil {
		return nil, err
	}
	d.out.AuditId = op.GetId()
	failure := d.run(ctx, selected)
	if ctx.Err() != nil {
		d.out.More, failure = true, nil // return the items done so far
	}
	outcome := d.summary()
	if failure != nil {
		failure = fmt.Errorf("%s, then failed: %w", outcome, failure)
		outcome = failure.Error()
	}
	if err := errors.Join(failure, s.audit.End(ctx, op, outcome)); err != nil {
		return nil, err
	}
	return d.out, nil
}

// redriver holds the state of one Redrive or Discard request.
type redriver struct {
	cfg      *Config
	in       *adminv1.RedriveRequest
	discard  bool
	out      *adminv1.RedriveResponse
	log      *deadLetterLog
	reader   *kafka.Reader
	producer *kafka.Producer
	lastSend time.Time // time of the most recent send, for the rate limit
}

func (d *redriver) planner() redrivePlanner {
	return redrivePlanner{router: d.cfg.Router, now: d.cfg.Now(), timeout: d.deadline(), checked: d.in.GetChecked()}
}

func (d *redriver) deadline() time.Duration {
	return time.Duration(d.in.GetDeadlineMs()) * time.Millisecond
}

func (d *redriver) summary() string {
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

func (d *redriver) run(ctx context.Context, selected []*deadLetter) error {
	sent := map[int]txn.ID{}
	for _, r := range selected {
		if ctx.Err() != nil {
			d.out.More = true
			break
		}
		item, id, err := d.handle(ctx, r)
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
			state, failure, err := d.awaitOutcome(ctx, id)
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

// handle redrives or discards one dead letter, and returns the ID of the resulting transaction, if
// any. An error aborts the whole request.
func (d *redriver) handle(ctx context.Context, r *deadLetter) (*adminv1.RedriveItem, txn.ID, error) {
	item := &adminv1.RedriveItem{Concern: r.concern, Offset: r.offset, Outcome: OutcomeDiscarded}
	withOutcome := func(outcome string, why *txn.Error) (*adminv1.RedriveItem, txn.ID, error) {
		item.Outcome, item.Error = outcome, why.Error()
		return item, txn.ID{}, nil
	}
	note := &rkcyv1.Redrive{Offset: r.offset, Discarded: d.discard, Author: d.cfg.Author(ctx), Reason: d.in.GetReason()}
	id := txn.ID{}
	if d.discard {
		if r.decision != nil {
			return withOutcome(OutcomeRejected, r.errDecided())
		}
	} else {
		s, why := d.planner().prepare(r)
		if why != nil {
			return withOutcome(OutcomeRejected, why)
		}
		postponed, err := d.awaitPredecessors(ctx, r)
		if err != nil {
			return item, id, err
		}
		if postponed != nil {
			return withOutcome(outcomePostponed, postponed)
		}
		item.Outcome = OutcomeRedriven
		if id = s.id; id != (txn.ID{}) {
			item.TxnId = id.String()
		}
		if s.isNew {
			note.TxnId = id[:]
		}
	}
	if d.in.GetDryRun() {
		note.Sent = true
		r.applyNote(note, 0, d.cfg.Now().UnixMilli())
		return item, id, nil
	}
	why, err := d.execute(ctx, r, note)
	if why != nil {
		return withOutcome(OutcomeRejected, why)
	}
	return item, id, err
}

// execute appends a redrive note to the dead-letter topic, sends the record, and appends a second
// note that confirms the send. If several requests handle the same dead letter concurrently, the
// request whose note comes first in the topic wins. The send is safe to repeat; see
// docs/design/flows.md#dead-letters.
func (d *redriver) execute(ctx context.Context, r *deadLetter, note *rkcyv1.Redrive) (rejection *txn.Error, err error) {
	if pause := time.Second/time.Duration(d.in.GetRate()) - time.Since(d.lastSend); pause > 0 {
		if supervise.Sleep(ctx, pause) != nil {
			return nil, txn.Errorf(errcode.DeadlineExceeded, "the deadline passed before dead letter %s was sent", r.name())
		}
	}
	d.lastSend = time.Now()
	// Once the redrive has started, finish it even if the caller has stopped waiting.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), sendTimeout)
	defer cancel()
	failpoint.Hit(failpoint.RedriveBefore)
	if r.decision == nil {
		at, err := d.appendNote(ctx, r, note)
		if err != nil {
			return nil, err
		}
		if r.decisionOffset != at {
			return r.errDecided(), nil
		}
	}
	if d.discard {
		return nil, nil
	}
	failpoint.Hit(failpoint.RedriveRecorded)
	s, rejection := d.planner().prepare(r)
	if rejection != nil {
		return rejection, nil
	}
	if _, err := d.producer.Deliver(ctx, s.records).Wait(ctx); err != nil {
		return nil, kafkalog.Unavailable(fmt.Errorf(
			"dead letter %s may or may not have been sent; it is safe to redrive it again: %w", r.name(), err))
	}
	failpoint.Hit(failpoint.RedriveSent)
	note.Sent = true
	_, err = d.appendNote(ctx, r, note)
	return nil, err
}

// appendNote appends a redrive note and returns its offset. It then reads the topic up to that
// offset, so that all earlier notes are known.
func (d *redriver) appendNote(ctx context.Context, r *deadLetter, note *rkcyv1.Redrive) (at int64, err error) {
	rec, err := d.planner().noteRecord(r, note)
	if err != nil {
		return 0, err
	}
	last, err := d.producer.Deliver(ctx, []logrecord.Record{rec}).Wait(ctx)
	if err != nil {
		return 0, kafkalog.Unavailable(fmt.Errorf(
			"the redrive record for dead letter %s may or may not have been written; try again: %w", r.name(), err))
	}
	at = last[logrecord.TopicPartition{Topic: rec.Topic}]
	return at, d.log.readPast(ctx, d.reader, rec.Topic, at+1)
}

// awaitPredecessors waits for the outcomes of the older dead letters that share an instance with r
// and have been redriven. If r must be postponed, it returns the reason.
func (d *redriver) awaitPredecessors(ctx context.Context, r *deadLetter) (postponed *txn.Error, err error) {
	for waited := map[*deadLetter]bool{}; ; {
		after, postponed := d.planner().predecessors(d.log.all, r)
		if postponed != nil || d.in.GetDryRun() {
			return postponed, nil
		}
		more := false
		for _, o := range after {
			if waited[o] {
				continue
			}
			waited[o] = true
			if id, ok := o.redrivenTransaction(); ok {
				more = true
				if postponed, err := d.awaitPredecessor(ctx, r, o, id); postponed != nil || err != nil {
					return postponed, err
				}
			}
		}
		if !more {
			return nil, nil
		}
		// Read the new dead letters, because a redriven transaction may have failed again.
		if err := d.log.read(ctx, d.reader); err != nil {
			return nil, err
		}
	}
}

// awaitPredecessor waits for transaction id to end. That transaction is the redrive of earlier, a dead
// letter older than r. If r must be postponed, awaitPredecessor returns the reason.
func (d *redriver) awaitPredecessor(ctx context.Context, r, earlier *deadLetter, id txn.ID) (postponed *txn.Error, err error) {
	state, _, err := d.awaitOutcome(ctx, id)
	switch old := d.cfg.Now().Sub(time.UnixMilli(earlier.updateMs)) > maxDeadline+sendTimeout; {
	case err != nil:
		return nil, err
	case state == adminv1.TransactionStatus_STATE_COMMITTED, state == adminv1.TransactionStatus_STATE_ABORTED:
	case state == adminv1.TransactionStatus_STATE_UNKNOWN && old: // the earlier redrive's deadline has passed, and its response has expired
	default:
		return txn.Errorf(errcode.FailedPrecondition, "the older dead letter %s involves the same instance and was "+
			"redriven as transaction %v, which has no outcome yet (it is %s); try again later",
			earlier.name(), id, StateText(state)).With(errdetail.Concern, r.concern), nil
	}
	return nil, nil
}

// awaitOutcome waits for a redriven transaction to end, until its deadline has passed. It returns the
// transaction's state, the transaction's error, and any error in reading the log.
func (d *redriver) awaitOutcome(ctx context.Context, id txn.ID) (adminv1.TransactionStatus_State, error, error) {
	log, err := d.cfg.openLog()
	if err != nil {
		return 0, nil, err
	}
	defer log.close()
	log.maxWait = d.deadline() + itemWait
	t, err := log.await(ctx, id)
	if err != nil {
		return 0, nil, err
	}
	if failure := txnstate.StaffError(t.Outcome.Response); failure != nil {
		return statusState(t.State()), txnstate.ErrorFromProto(failure), nil
	}
	return statusState(t.State()), nil, nil
}

// nonFilterFields are the request fields that control how an operation runs rather than which items
// it selects.
var nonFilterFields = map[protoreflect.Name]bool{
	"dry_run": true, "reason": true, "limit": true, "rate": true, "deadline_ms": true, "wait": true, "all": true,
	"page_size": true, "page_token": true,
}

// filterText formats the filter of a request for the audit log.
func filterText(in proto.Message) string {
	var parts []string
	m := in.ProtoReflect()
	for i := range m.Descriptor().Fields().Len() {
		fd := m.Descriptor().Fields().Get(i)
		if !m.Has(fd) || nonFilterFields[fd.Name()] {
			continue
		}
		name, value := string(fd.Name()), m.Get(fd).String()
		switch {
		case fd.IsList():
			var items []string
			for j := range m.Get(fd).List().Len() {
				items = append(items, m.Get(fd).List().Get(j).String())
			}
			value = strings.Join(items, ",")
		case name == "since_ms" || name == "until_ms":
			value = timeText(m.Get(fd).Int())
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
