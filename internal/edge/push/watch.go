package push

import (
	"context"
	"slices"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/live"
	"github.com/rocketcycle/rocketcycle/internal/protocol/access"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Values of google.rpc.ErrorInfo.reason in the errors that Watch returns.
const (
	// ReasonUnknown means that the log has no transaction with the given ID.
	ReasonUnknown = "TXN_UNKNOWN"
	// ReasonExpired means that the transaction is older than the retention time of responses.
	ReasonExpired = "TXN_EXPIRED"
	// ReasonNoOutcome means that the transaction has no reply address, so its outcome is not
	// recorded.
	ReasonNoOutcome = "NO_OUTCOME"
)

// reasonError returns a gRPC status error with reason in its ErrorInfo.
func reasonError(code codes.Code, reason, message string) error {
	st, err := status.New(code, message).WithDetails(&errdetails.ErrorInfo{Reason: reason, Domain: errreason.Domain})
	if err != nil {
		return status.Error(code, message)
	}
	return st.Err()
}

// parseID parses a transaction ID. It rejects IDs that are not UUIDv7 or whose timestamp is in the
// future.
func parseID(text string) (txn.ID, error) {
	id, err := txn.ParseID(text)
	if err != nil {
		return id, err
	}
	const version = 7
	if id[6]>>4 != version || time.Until(id.Time()) > txnlog.ClockSkew {
		return id, txn.Errorf(errcode.InvalidArgument, "%s is not a valid transaction ID", id)
	}
	return id, nil
}

// Watch implements edgev1.PushServiceServer.
func (s *Service) Watch(in *edgev1.WatchRequest, out grpc.ServerStreamingServer[edgev1.TransactionEvent]) error {
	id, err := parseID(in.GetTxnId())
	if err != nil {
		return err
	}
	h, err := s.started()
	if err != nil {
		return err
	}
	t := &txnlog.Progress{ID: id}
	if in.GetResults() {
		t.ResultType = s.cfg.ResultType
	}
	caller := access.CallerFrom(out.Context())
	beat := h.heartbeats.start(in.GetHeartbeatMs(), func() error {
		return out.Send(&edgev1.TransactionEvent{Kind: edgev1.TransactionEvent_HEARTBEAT})
	})
	return h.transactions.watch(out.Context(), t, beat, func(e *edgev1.TransactionEvent) error {
		if caller.EndUser {
			e = t.EndUserEvent(s.cfg.Rules, caller, e)
		}
		if e == nil || e.GetPosition() <= in.GetAfter() {
			return nil
		}
		return out.Send(e)
	})
}

// Submitted reports whether the log shows that the end user in ctx has submitted a transaction.
func (s *Service) Submitted(ctx context.Context, id txn.ID) (bool, error) {
	h, err := s.started()
	if err != nil {
		return false, err
	}
	known, err := h.transactions.scanUntil(ctx, id, id.Time(), hasFirst)
	return submittedBy(access.CallerFrom(ctx), known), err
}

// submittedBy reports whether the entries of a transaction show that the end user c has submitted it.
func submittedBy(c txn.Caller, known []*txnlog.Entry) bool {
	return slices.ContainsFunc(known, func(e *txnlog.Entry) bool {
		return access.SeesTransaction(c, e.Visit.GetTxn()) || access.SeesResponse(c, e.Response)
	})
}

// Steps returns the steps of a committed transaction, with their results. It returns nil if the
// transaction has not committed or is no longer in the log.
func (s *Service) Steps(ctx context.Context, id txn.ID) ([]*edgev1.EventStep, error) {
	h, err := s.started()
	if err != nil {
		return nil, err
	}
	known, err := h.transactions.scanUntil(ctx, id, time.Now(), func(known []*txnlog.Entry) bool {
		return outcomeOf(known).Rank().Final() && (hasFirst(known) || time.Since(id.Time()) > lateRecords)
	})
	if err != nil {
		return nil, err
	}
	t := &txnlog.Progress{ID: id, ResultType: s.cfg.ResultType}
	for _, e := range known {
		for _, event := range t.Apply(e) {
			if event.GetKind() == edgev1.TransactionEvent_COMMITTED {
				return event.GetSteps(), nil
			}
		}
	}
	if o := outcomeOf(known); o.Rank() == txnlog.RankCommitted { // a saga can outlive its first record
		return t.FinalEvent(*o).GetSteps(), nil
	}
	return nil, nil
}

// lateRecords is the time allowed for a request or response that was sent directly between edge and
// processor to appear in the log.
const lateRecords = time.Second

func hasFirst(known []*txnlog.Entry) bool { return slices.ContainsFunc(known, (*txnlog.Entry).First) }

// outcomeOf determines a transaction's outcome from the responses among its log entries.
func outcomeOf(entries []*txnlog.Entry) *txnlog.Outcome {
	o := &txnlog.Outcome{}
	for _, e := range entries {
		if e.Response != nil {
			o.Add(e.Response, e.Time)
		}
	}
	return o
}

// scanUntil scans the log for a transaction repeatedly, until the enough callback accepts the
// entries found. It gives up once lateRecords has elapsed since the given send time, because by
// then the records must be in the log.
func (h *transactions) scanUntil(ctx context.Context, id txn.ID, sent time.Time, enough func([]*txnlog.Entry) bool) ([]*txnlog.Entry, error) {
	for pause := lateRecords / 16; ; pause *= 2 {
		last := time.Since(sent) > lateRecords || pause >= lateRecords // the send time may come from a skewed clock
		known, err := h.scan(ctx, id)
		if err != nil || last || enough(known) {
			return known, err
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// watch streams a transaction's events until it ends.
func (h *transactions) watch(ctx context.Context, t *txnlog.Progress, beat live.Heartbeat, send func(*edgev1.TransactionEvent) error) error {
	if err := h.start(ctx); err != nil {
		return err
	}
	defer h.done()
	w, recent := h.join(t.ID)
	defer h.leave(t.ID, w)

	seen := map[txnlog.Location]bool{} // the feed may deliver records that scan already returned
	publish := func(entries []*txnlog.Entry) error {
		for _, e := range entries {
			if seen[e.Location] {
				continue
			}
			seen[e.Location] = true
			for _, event := range t.Apply(e) {
				if err := send(event); err != nil {
					return err
				}
			}
			if t.NoResponse() {
				return reasonError(codes.FailedPrecondition, ReasonNoOutcome,
					"the transaction was submitted without a waiting caller, so its outcome is not recorded; subscribe to its instances instead")
			}
		}
		return nil
	}
	known := entries(recent)
	if !hasFirst(known) {
		var err error
		if known, err = h.scanUntil(ctx, t.ID, t.ID.Time(), hasFirst); err != nil {
			return err
		}
	}
	if caller := access.CallerFrom(ctx); caller.EndUser && !submittedBy(caller, known) {
		known = nil // another user's transaction is reported like one that does not exist
	}
	if !hasFirst(known) {
		return h.withoutFirstRecord(t, known, send)
	}
	if err := h.expired(known); err != nil {
		return err
	}
	for {
		if err := publish(known); err != nil || t.Ended() {
			return err
		}
		more, err := h.wait(ctx, w, beat)
		if err != nil {
			return err
		}
		known = entries(more)
	}
}

// entries decodes records. It skips malformed ones, which the processors report.
func entries(list []*cachedRecord) (out []*txnlog.Entry) {
	for _, r := range list {
		if e, err := txnlog.Decode(r.kind, &r.Record); err == nil && e.ID == r.id {
			out = append(out, e)
		}
	}
	return out
}

// withoutFirstRecord handles a transaction whose first record is not in the log. It sends the outcome
// if there is one, and otherwise returns an error.
func (h *transactions) withoutFirstRecord(t *txnlog.Progress, known []*txnlog.Entry, send func(*edgev1.TransactionEvent) error) error {
	if o := outcomeOf(known); o.Rank().Final() {
		return send(t.FinalEvent(*o))
	}
	if time.Since(t.ID.Time()) > h.retention {
		return errExpired()
	}
	return reasonError(codes.NotFound, ReasonUnknown, "transaction "+t.ID.String()+" not found")
}

func errExpired() error {
	return reasonError(codes.NotFound, ReasonExpired,
		"the transaction is older than the retention time of outcomes; request its status to see whether it is still pending")
}

// expired returns an error if the transaction's response may have been deleted by retention, in
// which case the watch would wait forever.
func (h *transactions) expired(known []*txnlog.Entry) error {
	if outcomeOf(known).Response != nil {
		return nil
	}
	var deadline int64 // a delayed transaction's deadline changes between records
	for _, e := range known {
		deadline = max(deadline, e.Visit.GetTxn().GetDeadlineMs())
	}
	if time.Since(time.UnixMilli(deadline)) > h.retention {
		return errExpired()
	}
	return nil
}
