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

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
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
)

// selectDeadLetters returns the dead letters of l that a request selects.
func selectDeadLetters(in *adminv1.RedriveRequest, l *deadLetterLog) (out []*deadLetter, err error) {
	named := map[*deadLetter]bool{}
	for _, offset := range in.GetOffsets() {
		r := l.at(offset)
		if r == nil {
			return nil, errNoDeadLetter(l.concern, offset)
		}
		named[r] = true
	}
	for _, r := range l.letters {
		// An operator who names a dead letter is told why it is rejected. A filter skips those that need no action, or
		// they would fill the limit of every request.
		wanted := named[r]
		if len(named) == 0 {
			wanted = r.isOpen() && r.message.GetDisposition() != rkcyv1.Disposition_DISPOSITION_RETURNED
		}
		at := r.message.GetTimeMs()
		inRange := at >= in.GetSinceMs() && (in.GetUntilMs() == 0 || at <= in.GetUntilMs())
		hasKey := in.GetKey() == "" || string(r.message.GetKey()) == in.GetKey()
		if wanted && inRange && hasKey && r.hasReason(in.GetError()) {
			out = append(out, r)
		}
	}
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

func (s *deadLetterAPI) redrive(ctx context.Context, in *adminv1.RedriveRequest, discard bool) (*adminv1.RedriveResponse, error) {
	if err := firstError(Check(in), s.catalog.checkConcern(in.GetConcern())); err != nil {
		return nil, err
	}
	if at, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, at.Add(-min(responseReserve, time.Until(at)/4)))
		defer cancel()
	}
	d := &redriver{cfg: s.Config, in: in, discard: discard, out: &adminv1.RedriveResponse{}, logs: map[string]*deadLetterLog{}}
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
	var selected []*deadLetter
	for _, concern := range s.selectConcerns(in.GetConcern()) {
		// Read from the beginning, because a named offset may be a later copy of a dead letter that is already decided.
		l := s.logOf(concern, kafka.OffsetBeginning)
		if err := l.read(ctx, d.reader, 0); err != nil {
			return nil, err
		}
		own, err := selectDeadLetters(in, l)
		if err != nil {
			return nil, err
		}
		d.logs[concern] = l
		selected = append(selected, own...)
	}
	slices.SortStableFunc(selected, func(a, b *deadLetter) int { return cmp.Compare(a.message.GetTimeMs(), b.message.GetTimeMs()) })
	if limit := int(cmp.Or(in.GetLimit(), defaultBulk)); len(selected) > limit {
		selected, d.out.More = selected[:limit], true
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
	logs     map[string]*deadLetterLog // by Concern
	reader   *kafka.Reader
	producer *kafka.Producer
}

func (d *redriver) summary() string {
	n := map[string]int{}
	for _, i := range d.out.GetItems() {
		n[i.GetOutcome()]++
	}
	var parts []string
	for _, o := range []string{OutcomeRedriven, OutcomeDiscarded, OutcomeRejected} {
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
	for _, r := range selected {
		if ctx.Err() != nil {
			d.out.More = true
			break
		}
		item := &adminv1.RedriveItem{Concern: r.concern, Offset: r.record.Offset, Outcome: OutcomeRedriven}
		id, rejection, err := d.handle(ctx, r)
		switch {
		case err != nil:
			return err
		case rejection != nil:
			item.Outcome, item.Error = OutcomeRejected, rejection.Error()
		case d.discard:
			item.Outcome = OutcomeDiscarded
		case id != (txn.ID{}):
			item.TxnId = id.String()
		}
		d.out.Items = append(d.out.Items, item)
		if item.GetTxnId() != "" && d.in.GetWait() && !d.in.GetDryRun() {
			if err := d.awaitOutcome(ctx, id, item); err != nil {
				return err
			}
		}
	}
	return nil
}

// handle redrives or discards one dead letter, and returns the ID of the resulting transaction, if any. A rejection
// concerns only this dead letter, and an error ends the whole request.
//
// It appends a note with the decision, sends the records, and appends a second note that confirms the send. The
// decision comes first so that nothing is sent for a dead letter that someone else discards meanwhile. The send is safe
// to repeat; see docs/design/flows.md#dead-letters.
func (d *redriver) handle(ctx context.Context, r *deadLetter) (id txn.ID, rejection *txn.Error, err error) {
	note := &rkcyv1.Redrive{
		Offset: r.record.Offset, Writer: r.record.Writer, Sequence: r.record.Sequence,
		Discarded: d.discard, Author: d.cfg.Author(ctx), Reason: d.in.GetReason(),
	}
	// An unconfirmed redrive may have been sent, so it can be repeated, but not discarded.
	if !r.isOpen() || d.discard && r.decision != nil {
		return id, r.errDecided(), nil
	}
	var send delivery
	if !d.discard {
		planner := redrivePlanner{router: d.cfg.Router, now: d.cfg.Now(), checked: d.in.GetChecked()}
		if send, rejection = planner.prepare(r); rejection != nil {
			return id, rejection, nil
		}
		if send.id != (txn.ID{}) {
			note.TxnId = send.id[:]
		}
	}
	if d.in.GetDryRun() {
		return send.id, nil, nil
	}
	// Once the redrive has started, finish it even if the caller has stopped waiting.
	ctx, cancel := kafka.Detach(ctx)
	defer cancel()
	failpoint.Hit(failpoint.RedriveBefore)
	if r.decision == nil {
		at, err := d.appendNote(ctx, r, note)
		if err != nil {
			return id, nil, err
		}
		if r.decisionOffset != at { // another operator's note came first
			return id, r.errDecided(), nil
		}
	}
	if d.discard {
		return id, nil, nil
	}
	failpoint.Hit(failpoint.RedriveRecorded)
	if _, err := d.producer.Deliver(ctx, send.records).Wait(ctx); err != nil {
		return id, nil, kafka.Unavailable(fmt.Errorf(
			"dead letter %s may or may not have been sent; it is safe to redrive it again: %w", r.name(), err))
	}
	failpoint.Hit(failpoint.RedriveSent)
	note.Sent = true
	_, err = d.appendNote(ctx, r, note)
	return send.id, nil, err
}

// errDecided returns the error for a dead letter that already has a note.
func (r *deadLetter) errDecided() *txn.Error {
	what := "already " + redriveState(r.decision) + " by %s: %s"
	if r.isOpen() {
		what = "a redrive by %s is not confirmed yet: %s; if it was interrupted, it is safe to redrive the dead letter again"
	}
	return txn.Errorf(errcode.FailedPrecondition, what, r.decision.GetAuthor(), r.decision.GetReason()).With(errdetail.Concern, r.concern)
}

// appendNote appends a note and returns its offset. It then reads the topic up to that offset, so that all earlier
// notes are known.
func (d *redriver) appendNote(ctx context.Context, r *deadLetter, note *rkcyv1.Redrive) (at int64, err error) {
	value, err := proto.Marshal(&rkcyv1.DeadLetter{Key: r.message.GetKey(), TimeMs: d.cfg.Now().UnixMilli(), Redrive: note})
	if err != nil {
		return 0, txn.Errorf(errcode.InvalidArgument, "encoding the redrive note: %w", err)
	}
	l := d.logs[r.concern]
	last, err := d.producer.Deliver(ctx, []logrecord.Record{{Topic: l.topic.Topic, Key: r.message.GetKey(), Value: value}}).Wait(ctx)
	if err != nil {
		return 0, kafka.Unavailable(fmt.Errorf(
			"the redrive record for dead letter %s may or may not have been written; try again: %w", r.name(), err))
	}
	return last[l.topic], l.read(ctx, d.reader, last[l.topic]+1)
}

// awaitOutcome waits for a redriven transaction to end, until its deadline has passed, and adds its state to item.
func (d *redriver) awaitOutcome(ctx context.Context, id txn.ID, item *adminv1.RedriveItem) error {
	log, err := d.cfg.openLog()
	if err != nil {
		return err
	}
	defer log.close()
	log.maxWait = txnstate.DefaultTimeout + itemWait
	t, err := log.await(ctx, id)
	if err != nil {
		return err
	}
	item.State = statusState(t.State())
	if failure := txnstate.StaffError(t.Outcome.Response); failure != nil {
		item.Error = txnstate.ErrorFromProto(failure).Error()
	}
	return nil
}
