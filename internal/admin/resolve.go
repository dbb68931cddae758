package admin

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Names of the actions in the audit log. If a transaction has several actionDecide entries, the
// first one determines its outcome.
const (
	actionResolve = "resolve"
	actionDecide  = "decide"
)

// resolution is the state of one transaction that is being resolved.
type resolution struct {
	service *Service
	log     *platformLog
	id      txn.ID
	// waits lists everything that the transaction still has in the state topics: its locks, its waiting visits,
	// and its idempotency record if that has no outcome yet.
	waits    []*adminv1.WaitingTransaction
	decision txnlog.Decision
	// change is a change that the transaction committed, or nil. It is looked up only if the
	// decision field is not sufficient to resolve the transaction.
	change *rkcyv1.Change
	// retained is true if the response topic still contains all responses since the transaction was
	// submitted. Like change, it is looked up only if needed.
	retained bool
	evidence []string
	// forced is true if an operator has decided the outcome, which means that the transaction's last visit never
	// ran. For a delayed transaction or a saga, that visit would have written a tombstone for the Pending record
	// in the storage topic, from which a recovery resumes the transaction. The resolution must therefore send an
	// End record, which makes a processor write the tombstone instead.
	forced bool
}

// ResolveTransaction implements adminv1.PlatformServiceServer.
func (s *Service) ResolveTransaction(ctx context.Context, in *adminv1.ResolveTransactionRequest) (*adminv1.ResolveTransactionResponse, error) {
	if err := Check(in); err != nil {
		return nil, err
	}
	log, err := s.openLog()
	if err != nil {
		return nil, err
	}
	defer log.close()
	r := &resolution{service: s, log: log}
	r.id, _ = txn.ParseID(in.GetId()) // the ID has already been validated
	if in.GetDryRun() {
		return r.run(ctx, in)
	}
	op, err := s.Begin(ctx, in.GetReason(), actionResolve, "transaction "+r.id.String(), nil)
	if err != nil {
		return nil, err
	}
	out, err := r.run(ctx, in)
	if err != nil {
		_ = s.End(ctx, op, err.Error()) // return the original error, even if End fails too
		return nil, err
	}
	return out, s.End(ctx, op, out.GetResult())
}

func (r *resolution) run(ctx context.Context, in *adminv1.ResolveTransactionRequest) (*adminv1.ResolveTransactionResponse, error) {
	if err := r.gather(ctx); err != nil {
		return nil, err
	}
	out := &adminv1.ResolveTransactionResponse{Result: "nothing to resolve", At: r.waits, Evidence: r.evidence}
	switch chosen := in.GetCommit() || in.GetAbort(); {
	case len(r.waits) == 0:
		return out, nil
	case r.recorded():
	case chosen:
		if err := r.force(ctx, in); err != nil {
			return nil, err
		}
	case in.GetDryRun():
		out.Result = "no outcome is recorded"
		return out, nil
	default:
		return nil, r.reject("has no recorded outcome", "read the runbook partition-stalled, then choose --commit or --abort")
	}
	if committed := r.decision.Committed > 0; in.GetCommit() && !committed || in.GetAbort() && committed {
		return nil, r.reject("has a recorded outcome that contradicts the choice", "run the command without --commit and --abort")
	}
	out.Result, out.Evidence = r.result(), r.evidence
	if in.GetDryRun() {
		out.Result = "would be " + out.GetResult()
		return out, nil
	}
	sent, err := r.send(ctx)
	if err == nil {
		err = r.log.awaitProcessed(ctx, sent)
	}
	return out, err
}

func (r *resolution) result() string { return choose(r.decision.Committed > 0, "committed", "aborted") }

// reject returns an error that includes the evidence.
func (r *resolution) reject(why, remedy string) error {
	return txn.Errorf(errcode.FailedPrecondition, "transaction %s %s (%s); %s", r.id, why, strings.Join(r.evidence, "; "), remedy)
}

func (r *resolution) addEvidence(format string, args ...any) {
	r.evidence = append(r.evidence, fmt.Sprintf(format, args...))
}

// gather reads the state of the transaction and all evidence for its outcome.
func (r *resolution) gather(ctx context.Context) (err error) {
	r.evidence, r.change = nil, nil
	if err = r.readWaits(ctx); err != nil || len(r.waits) == 0 {
		return err
	}
	// Read the whole response topic, so that clock skew cannot hide a response.
	logged, err := r.log.reader.Outcomes(ctx, []txn.ID{r.id}, time.Time{})
	if err != nil {
		return err
	}
	historyErr := r.log.addHistory(ctx, r.id, logged[r.id])
	r.decision = logged[r.id].Decision
	switch final := r.decision.Response; {
	case final == nil:
		r.addEvidence("no response shows how it ended")
	case final.GetError() == nil:
		r.addEvidence("its response shows that attempt %d committed", final.GetAttempts())
	default:
		r.addEvidence("its response shows that attempt %d failed with %s", final.GetAttempts(), errcode.Name(final.GetError().GetCode()))
	}
	if r.recorded() {
		return nil
	}
	if r.retained, err = r.log.reader.ResponsesRetained(ctx, r.id); err != nil {
		return err
	}
	switch {
	case r.retained:
		r.addEvidence("the response topic reaches back to its submission")
	case historyErr != nil:
		return txn.Errorf(errcode.Unavailable, "the outcome of transaction %s may be in the history, which cannot be read; start the primary database", r.id)
	default:
		r.addEvidence("its response may have been deleted, and the history %s", choose(r.service.History == nil, "was not searched", "has none"))
	}
	err = r.log.reader.Entries(ctx, r.id, txnlog.KindStorage, func(e *txnlog.Entry) error {
		r.change = e.Change
		r.addEvidence("attempt %d committed a change at %s[%d]@%d", e.Change.GetAttempt(), e.Topic, e.Partition, e.Offset)
		return txnlog.ErrStop
	})
	if r.change == nil {
		r.addEvidence("the storage topics have no change by it")
	}
	return err
}

// readWaits reads the transaction's current locks and other waits from the state topics into
// r.waits.
func (r *resolution) readWaits(ctx context.Context) error {
	waits, err := r.log.reader.WaitsOf(ctx, r.id)
	r.waits = r.service.Types.describeWaits(waits)
	return err
}

// recorded reports whether the transaction can be resolved from r.decision alone. That requires a final
// response, and every entry of r.waits must be either an unfinished idempotency record or a lock for which
// r.decision provides a commit or abort marker.
func (r *resolution) recorded() bool {
	return r.decision.Response != nil && !slices.ContainsFunc(r.waits, func(at *adminv1.WaitingTransaction) bool {
		return at.GetState() != txnlog.StateKeyRunning && (at.GetState() != txnlog.StatePrepared || r.decision.Marker(r.id, at.GetAttempt()) == nil)
	})
}

// force sets the outcome to the operator's choice, unless the evidence contradicts that choice or a
// recorded outcome is found.
//
// A missing response proves nothing while one of the transaction's visits can still run. force
// therefore first cancels the transaction in all partitions. Once they have processed the
// cancellation, the transaction either has a response or can never commit.
func (r *resolution) force(ctx context.Context, in *adminv1.ResolveTransactionRequest) error {
	all := r.log.topics.Layout().Partitions(txnlog.KindProcess)
	recheck := func() error {
		if err := r.log.awaitProcessed(ctx, all); err != nil {
			return err
		}
		if err := r.gather(ctx); err != nil || r.recorded() {
			return err
		}
		if len(r.waits) == 0 {
			return txn.Errorf(errcode.FailedPrecondition, "transaction %s ended during the check; %s shows how", r.id, r.service.command("txn show "+r.id.String()))
		}
		return r.checkChoice(in.GetCommit())
	}
	if err := r.checkUnpaused(ctx); err != nil {
		return err
	}
	if err := recheck(); err != nil || r.recorded() { // check first, because canceling would abort a transaction that is merely slow
		return err
	}
	if !in.GetDryRun() {
		submitted := time.UnixMilli(max(r.service.Now().UnixMilli(), r.id.Time().UnixMilli()))
		if err := r.log.broadcastCancel(ctx, r.id, submitted); err != nil {
			return err
		}
		if err := recheck(); err != nil || r.recorded() {
			return err
		}
	}
	return r.decide(ctx, in)
}

func (r *resolution) checkUnpaused(ctx context.Context) error {
	state, err := r.service.state(ctx)
	if err != nil {
		return err
	}
	for _, op := range state.Pauses {
		if concern := op.GetScope().GetConcern(); concern != "" {
			return r.reject("may be in the backlog of the paused Concern "+concern, "resume it first")
		}
	}
	return nil
}

// checkChoice returns an error if the evidence contradicts the operator's choice to commit or
// abort.
func (r *resolution) checkChoice(commit bool) error {
	for _, at := range r.waits {
		if at.GetState() != txnlog.StatePrepared && at.GetState() != txnlog.StateKeyRunning {
			return r.reject(fmt.Sprintf("is still waiting (%s) at %s %q", at.GetState(), at.GetConcern(), at.GetKey()),
				"wait for it, or end it with "+r.service.command("txn cancel "+r.id.String()))
		}
	}
	switch {
	case !commit && r.change != nil:
		return r.reject("has committed", "choose --commit")
	case commit && r.change == nil && r.retained:
		return r.reject("has not committed", "choose --abort")
	}
	return nil
}

// decide records the operator's choice in the audit log, and makes it the transaction's outcome.
// Only the first recorded choice counts. A resolution that is repeated after an interruption, or
// that runs twice concurrently, therefore cannot send both commit and abort markers.
func (r *resolution) decide(ctx context.Context, in *adminv1.ResolveTransactionRequest) error {
	const commitFormat = "commit attempt %d"
	prefix, choice := "transaction "+r.id.String()+": ", "abort"
	if in.GetCommit() {
		attempt := r.change.GetAttempt()
		if r.change == nil {
			for _, at := range r.waits {
				attempt = max(attempt, at.GetAttempt())
			}
		}
		choice = fmt.Sprintf(commitFormat, max(attempt, 1))
	}
	if !in.GetDryRun() {
		op, err := r.service.Begin(ctx, in.GetReason(), actionDecide, prefix+choice, nil)
		if err == nil {
			err = r.service.End(ctx, op, "recorded")
		}
		if err != nil {
			return err
		}
	}
	state, err := r.service.state(ctx)
	if err != nil {
		return err
	}
	for _, op := range state.Operations {
		if first, ok := strings.CutPrefix(op.GetSubject(), prefix); ok && op.GetAction() == actionDecide {
			choice = first
			r.addEvidence("%s decided to %s", op.GetAuthor(), choice)
			break
		}
	}
	failure := txn.Errorf(errcode.Aborted, "an operator aborted the transaction; nothing took effect")
	r.decision = txnlog.Decision{AbortedThrough: math.MaxUint32}
	if attempt := uint32(0); choice != "abort" {
		if _, err := fmt.Sscanf(choice, commitFormat, &attempt); err != nil {
			return txn.Errorf(errcode.Internal, "decision %q in the audit log: %w", choice, err)
		}
		failure = txn.Errorf(errcode.FailedPrecondition, "the request took effect, but its response was lost")
		r.decision = txnlog.Decision{AbortedThrough: attempt - 1, Committed: attempt, ReadEpoch: r.change.GetReadEpoch()}
	}
	r.decision.Response = &rkcyv1.Response{TxnId: r.id[:], Error: failure.ToProto()}
	r.forced = true
	if !r.recorded() {
		return r.reject("holds a lock from a later attempt than the one that committed", "this is a bug; please report it")
	}
	return nil
}

// send sends the commit or abort markers that release the transaction's locks. It then sends the outcome to
// the transaction's idempotency record, so that waiting retries get their response. It returns the
// partitions that it wrote to. Call it only if the outcome is known, as reported by r.recorded().
func (r *resolution) send(ctx context.Context) (sent []record.TopicPartition, err error) {
	producer, err := kafka.NewProducer(r.service.Log)
	if err != nil {
		return nil, err
	}
	defer producer.Close()
	if r.forced { // send End first: once the markers have released the locks, an interrupted resolution cannot be repeated
		tp := r.service.catalog.processPartition(r.waits[0])
		value, err := proto.Marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_End{End: &rkcyv1.End{TxnId: r.id[:]}}})
		if err == nil {
			err = producer.Send(ctx, tp.Topic, tp.Partition, r.id[:], value)
		}
		if err != nil {
			return nil, err
		}
	}
	type target struct {
		tp      record.TopicPartition
		attempt uint32 // 0 for the idempotency record
	}
	done := map[target]bool{}
	for _, state := range []string{txnlog.StatePrepared, txnlog.StateKeyRunning} {
		for _, at := range r.waits {
			to := target{r.service.catalog.processPartition(at), at.GetAttempt()}
			if at.GetState() != state || done[to] {
				continue
			}
			value, err := proto.Marshal(r.release(at))
			if err == nil {
				err = producer.Send(ctx, to.tp.Topic, to.tp.Partition, r.id[:], value)
			}
			if err != nil {
				return nil, err
			}
			if done[to] = true; !slices.Contains(sent, to.tp) {
				sent = append(sent, to.tp)
			}
		}
	}
	return sent, nil
}

// release returns the message that releases a lock, or that completes a running idempotency record.
func (r *resolution) release(at *adminv1.WaitingTransaction) *rkcyv1.ProcessRecord {
	if at.GetState() == txnlog.StatePrepared {
		return &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Marker{Marker: r.decision.Marker(r.id, at.GetAttempt())}}
	}
	response := proto.CloneOf(r.decision.Response)
	response.Txn, response.EndedMs = nil, 0
	return &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Outcome{Outcome: &rkcyv1.Outcome{Key: at.GetKey(), Response: response}}}
}

// ResolveLocks resolves the transactions that hold locks in the given process partitions and whose
// outcome is recorded. It is safe to call at any time, even from several processes at once.
//
// parents lists the Concerns that relations refer to. ResolveLocks skips a committed transaction
// that holds a lock in one of them: an update about a child must reach the parent before the commit
// marker, and that update may have been lost along with the marker.
func (s *Service) ResolveLocks(ctx context.Context, tps []record.TopicPartition, parents []string) error {
	log, err := s.openLog()
	if err != nil {
		return err
	}
	defer log.close()
	locks, err := s.listWaits(ctx, &adminv1.ListTransactionsRequest{States: []string{txnlog.StatePrepared}})
	if err != nil {
		return err
	}
	var ids []txn.ID // oldest first
	for _, lock := range locks {
		if id, err := txn.ParseID(lock.GetTxnId()); err == nil && slices.Contains(tps, s.catalog.processPartition(lock)) && !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	logged, err := log.reader.Outcomes(ctx, ids, ids[0].Time().Add(-txnlog.ClockSkew))
	if err != nil {
		return err
	}
	// Markers are delivered before the transaction's response. If a lock still exists after the
	// processors have caught up, its marker must have been lost.
	if err := log.awaitProcessed(ctx, tps); err != nil {
		return err
	}
	if locks, err = s.listWaits(ctx, &adminv1.ListTransactionsRequest{States: []string{txnlog.StatePrepared}}); err != nil {
		return err
	}
	var errs []error
	for _, id := range ids {
		if slices.ContainsFunc(locks, func(lock *adminv1.WaitingTransaction) bool { return lock.GetTxnId() == id.String() }) {
			err := log.addHistory(ctx, id, logged[id])
			r := &resolution{service: s, log: log, id: id, decision: logged[id].Decision}
			errs = append(errs, err, r.runUnattended(ctx, parents))
		}
	}
	return errors.Join(errs...)
}

// runUnattended resolves the transaction if its recorded outcome can be applied without an
// operator's decision. Otherwise it does nothing.
func (r *resolution) runUnattended(ctx context.Context, parents []string) (err error) {
	if r.decision.Response == nil {
		return nil
	}
	if err = r.readWaits(ctx); err != nil || len(r.waits) == 0 || !r.recorded() {
		return err
	}
	if slices.ContainsFunc(r.waits, func(at *adminv1.WaitingTransaction) bool {
		return at.GetState() == txnlog.StatePrepared && at.GetAttempt() == r.decision.Committed && slices.Contains(parents, at.GetConcern())
	}) {
		return nil
	}
	op, err := r.service.Begin(ctx, "a lock has outlived its transaction", actionResolve, "transaction "+r.id.String(), nil)
	if err != nil {
		return err
	}
	if _, err := r.send(ctx); err != nil {
		return err
	}
	return r.service.End(ctx, op, r.result())
}
