package admin

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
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
	service *transactionAPI
	log     *platformLog
	id      txn.ID
	// waits lists everything that the transaction still has in the state topics: its locks, its waiting visits,
	// and its idempotency record if that has no outcome yet.
	waits    []*adminv1.WaitingTransaction
	decision logreader.Decision
	// saga is true if the transaction is known to be a saga. Each of its attempts is then resolved on its own.
	saga bool
	// suspended is true if a visit of the saga is waiting. No other evidence is needed then, because that
	// visit lists the commits of all earlier attempts.
	suspended bool
	// stored is looked up only if the responses and the waits do not prove an outcome.
	stored   storedEvidence
	evidence []string
	// forced is true if an operator has decided the outcome, which means that the transaction's last visit never
	// ran. For a pending transaction, that visit would have written a tombstone for the Pending record
	// in the storage topic, from which a recovery resumes the transaction. The resolution must therefore send an
	// End record, which makes a processor write the tombstone instead.
	forced bool
	// chosenCommit is true if the operator's binding choice is to commit.
	chosenCommit bool
}

// storedEvidence is the evidence for a transaction's outcome in the storage topics.
type storedEvidence struct {
	// changes holds one change of each attempt that is known to have committed changes.
	changes map[uint32]*rkcyv1.Change
	// pending counts the Pending records. A saga with effects writes one whenever it moves to another processor.
	pending int
	// retained is true if the storage topics still contain all outcome records since the transaction was
	// last known to be running.
	retained bool
}

// ResolveTransaction implements adminv1.PlatformServiceServer.
func (s *transactionAPI) ResolveTransaction(
	ctx context.Context, in *adminv1.ResolveTransactionRequest,
) (*adminv1.ResolveTransactionResponse, error) {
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
	var out *adminv1.ResolveTransactionResponse
	_, err = s.audit.Run(ctx, in.GetReason(), actionResolve, "transaction "+r.id.String(), func() (_ string, err error) {
		out, err = r.run(ctx, in)
		return out.GetResult(), err
	})
	return out, err
}

func (r *resolution) run(ctx context.Context, in *adminv1.ResolveTransactionRequest) (*adminv1.ResolveTransactionResponse, error) {
	if err := r.gather(ctx); err != nil {
		return nil, err
	}
	out := &adminv1.ResolveTransactionResponse{Result: "nothing to resolve", At: r.waits, Evidence: r.evidence}
	switch chosen := in.GetCommit() || in.GetAbort(); {
	case len(r.waits) == 0:
		return out, nil
	case r.recorded(): // the log outranks the operator, whose choice is compared with it below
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
	if unproven := r.unproven(); r.saga && len(unproven) > 0 {
		r.addEvidence("attempts %v also hold locks; if those remain, resolve the transaction again", unproven)
	}
	if result := r.result(); in.GetCommit() && result != logreader.StateCommitted || in.GetAbort() && result != logreader.StateAborted {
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

// result describes the outcome that r.send applies.
func (r *resolution) result() string {
	if !r.saga {
		return choose(len(r.decision.Commits) > 0, logreader.StateCommitted, logreader.StateAborted)
	}
	var commits, aborts bool
	for _, at := range r.waits {
		if m := r.marker(at); m != nil {
			commits, aborts = commits || m.GetCommit(), aborts || !m.GetCommit()
		}
	}
	switch {
	case commits && aborts:
		return "partly committed"
	case commits, !aborts && (r.decision.Response.GetError() == nil || r.chosenCommit):
		return logreader.StateCommitted
	}
	return logreader.StateAborted
}

// marker returns the marker that releases a lock. It returns nil if the outcome of the lock's attempt is unknown,
// or if at is not a lock.
func (r *resolution) marker(at *adminv1.WaitingTransaction) *rkcyv1.Marker {
	if at.GetState() != logreader.StatePrepared {
		return nil
	}
	return r.decision.Marker(r.id, attemptOf(at))
}

// attemptOf returns the number of the attempt that holds a lock. A marker must carry this number to release the lock.
func attemptOf(at *adminv1.WaitingTransaction) uint32 {
	return cmp.Or(at.GetSagaAttempt(), at.GetAttempt())
}

// unproven returns the attempts that hold locks and whose outcome is unknown, in ascending order.
func (r *resolution) unproven() (attempts []uint32) {
	for _, at := range r.waits {
		if at.GetState() == logreader.StatePrepared && r.marker(at) == nil {
			attempts = append(attempts, attemptOf(at))
		}
	}
	slices.Sort(attempts)
	return slices.Compact(attempts)
}

// subject returns the attempt to which an operator's choice applies, and a change that this attempt has committed, or
// nil. For a saga, that is the first unproven attempt, or 0 if it has no locks.
func (r *resolution) subject() (attempt uint32, change *rkcyv1.Change) {
	switch unproven := r.unproven(); {
	case r.saga && len(unproven) == 0:
		return 0, nil
	case r.saga:
		return unproven[0], r.stored.changes[unproven[0]]
	}
	for _, c := range r.stored.changes { // an isolated transaction commits only one attempt
		return c.GetAttempt(), c
	}
	for _, at := range r.waits {
		attempt = max(attempt, attemptOf(at))
	}
	return max(attempt, 1), nil
}

// reject returns an error that includes the evidence.
func (r *resolution) reject(why, remedy string) error {
	return txn.Errorf(errcode.FailedPrecondition, "transaction %s %s (%s); %s", r.id, why, strings.Join(r.evidence, "; "), remedy)
}

func (r *resolution) addEvidence(format string, args ...any) {
	r.evidence = append(r.evidence, fmt.Sprintf(format, args...))
}

// gather reads the state of the transaction and all evidence for its outcome.
func (r *resolution) gather(ctx context.Context) (err error) {
	r.evidence, r.stored, r.decision = nil, storedEvidence{}, logreader.Decision{}
	if err = r.readWaits(ctx); err != nil || len(r.waits) == 0 {
		return err
	}
	if r.suspended {
		r.addEvidence("the saga has not ended")
		r.describeSteps()
		return nil
	}
	logged, historyErr, err := r.log.reader.Outcomes(ctx, []txn.ID{r.id}, r.id.Time().Add(-logreader.ClockSkew))
	if err != nil {
		return err
	}
	r.decision = logged[r.id].Decision
	switch final := r.decision.Response; {
	case final == nil:
		r.addEvidence("no response shows how it ended")
	case r.saga:
		r.addEvidence("its response shows that the saga has ended")
	case final.GetError() == nil:
		r.addEvidence("its response shows that attempt %d committed", final.GetAttempts())
	default:
		r.addEvidence("its response shows that attempt %d failed with %s", final.GetAttempts(), errcode.Name(final.GetError().GetCode()))
	}
	if !r.recorded() {
		err = r.readStored(ctx, historyErr)
	}
	r.describeSteps()
	return err
}

// describeSteps adds the proven outcomes of a saga's steps to the evidence.
func (r *resolution) describeSteps() {
	seen := map[uint32]bool{}
	for _, at := range r.waits {
		if m := r.marker(at); r.saga && m != nil && !seen[m.GetAttempt()] {
			seen[m.GetAttempt()] = true
			r.addEvidence("the saga's later progress shows that its attempt %d %s",
				m.GetAttempt(), choose(m.GetCommit(), "committed", "aborted"))
		}
	}
}

// readStored reads the evidence in the storage topics. historyErr is the error of reading the history.
func (r *resolution) readStored(ctx context.Context, historyErr error) error {
	running, where := r.id.Time(), map[uint32]logreader.Location{}
	r.stored.changes = map[uint32]*rkcyv1.Change{}
	err := r.log.reader.Stored(ctx, r.id, func(in *logrecord.Record, c *rkcyv1.Change) {
		if c.GetPending() == nil || bytes.Equal(c.GetTxnId(), r.id[:]) { // the latter has changed a scheduled call
			r.stored.changes[c.GetAttempt()], where[c.GetAttempt()] = c, logreader.LocationOf(in)
			return
		}
		r.stored.pending++
		if v := c.GetPending().GetNext().GetVisit(); txnstate.IsSaga(v.GetTxn()) {
			r.decision.AddVisit(v)
			// Use the saga's own time. The record's timestamp may be that of a much later takeover.
			if at := time.UnixMilli(v.GetSaga().GetTimeMs()); at.After(running) {
				running = at
			}
		}
	})
	if err != nil || r.recorded() {
		return err
	}
	r.stored.retained, err = r.log.reader.OutcomesRetained(ctx, running)
	if err != nil {
		return err
	}
	switch {
	case r.stored.retained:
		r.addEvidence("the storage topics reach back to its %s", choose(running.After(r.id.Time()), "last progress", "submission"))
	case historyErr != nil:
		return txn.Errorf(errcode.Unavailable,
			"the outcome of transaction %s may be in the history, which cannot be read; start the primary database", r.id)
	default:
		r.addEvidence("its response may have been deleted, and the history %s",
			choose(r.service.History == nil || r.service.HistoryOff, "was not searched", "has none"))
	}
	switch attempt, change := r.subject(); {
	case change != nil:
		r.addEvidence("attempt %d committed a change at %s[%d]@%d",
			attempt, where[attempt].Topic, where[attempt].Partition, where[attempt].Offset)
	case !r.saga:
		r.addEvidence("the storage topics have no change by it")
	case attempt > 0:
		r.addEvidence("the storage topics have no change by attempt %d of the saga", attempt)
	}
	return nil
}

// readWaits reads the transaction's current locks and other waits from the state topics into
// r.waits, and replaces r.decision if they include the visit of a saga.
func (r *resolution) readWaits(ctx context.Context) error {
	waits, err := r.log.reader.WaitsOf(ctx, r.id)
	// The holder of a scheduled call is no sign of life. It outlasts a lost visit, and cannot be cancelled while the call
	// has a lock on its instance.
	waits = slices.DeleteFunc(waits, func(w *logreader.Wait) bool { return txnstate.IsHolder(w.Record.GetSuspendedVisit().GetVisit()) })
	r.waits = r.service.Types.describeWaits(waits)
	var fromVisits logreader.Decision
	r.suspended = false
	for _, w := range waits {
		v := w.Record.GetSuspendedVisit().GetVisit()
		r.suspended = r.suspended || txnstate.IsSaga(v.GetTxn())
		r.saga = r.saga || r.suspended || w.Record.GetLock().GetSaga() || w.Record.GetIdempotencyRecord().GetSaga()
		fromVisits.AddVisit(v)
	}
	if r.suspended {
		r.decision = fromVisits
	}
	return err
}

// recorded reports whether r.decision alone suffices to resolve the transaction. That requires a final
// response, and every entry of r.waits must be either an unfinished idempotency record or a lock for which
// r.decision provides a commit or abort marker. For a saga, which may still be running, one such lock suffices.
func (r *resolution) recorded() bool {
	proven := func(at *adminv1.WaitingTransaction) bool { return r.marker(at) != nil }
	return r.saga && slices.ContainsFunc(r.waits, proven) ||
		r.decision.Response != nil && !slices.ContainsFunc(r.waits, func(at *adminv1.WaitingTransaction) bool {
			return at.GetState() != logreader.StateKeyRunning && !proven(at)
		})
}

// force sets the outcome to the operator's choice, unless the evidence contradicts that choice or a
// recorded outcome is found.
//
// A missing response proves nothing while one of the transaction's visits can still run. force therefore first cancels
// the transaction in all partitions. Once they have processed the cancellation, the transaction either has a response
// or can never commit. A cancellation does not stop the compensations of a saga, so a saga must also have made no
// progress in the meantime.
func (r *resolution) force(ctx context.Context, in *adminv1.ResolveTransactionRequest) error {
	all := r.log.topics.Layout().Partitions(logreader.KindProcess)
	recheck := func() error {
		if err := r.log.awaitProcessed(ctx, all); err != nil {
			return err
		}
		if err := r.gather(ctx); err != nil || r.recorded() {
			return err
		}
		if len(r.waits) == 0 {
			return txn.Errorf(errcode.FailedPrecondition, "transaction %s ended during the check; %s shows how",
				r.id, r.service.command("txn show "+r.id.String()))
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
		submitted := time.UnixMilli(max(r.service.Now().UnixMilli(), quantity.FloorUnixMs(r.id.Time())))
		if err := r.log.broadcastCancel(ctx, r.id, submitted); err != nil {
			return err
		}
		before := r.stored.pending
		// Wait twice: once for the senders of the saga's visits, and in recheck for their receivers.
		if r.saga {
			if err := r.log.awaitProcessed(ctx, all); err != nil {
				return err
			}
		}
		if err := recheck(); err != nil || r.recorded() {
			return err
		}
		if r.saga && r.stored.pending != before {
			return r.reject("is a saga that is still running", "wait until it has been undone")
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
		if at.GetState() != logreader.StatePrepared && at.GetState() != logreader.StateKeyRunning {
			return r.reject(fmt.Sprintf("is still waiting (%s) at %s %q", at.GetState(), at.GetConcern(), at.GetKey()),
				"wait for it, or end it with "+r.service.command("txn cancel "+r.id.String()))
		}
	}
	switch _, change := r.subject(); {
	case !commit && change != nil:
		return r.reject("has committed", "choose --commit")
	case commit && change == nil && r.stored.retained: // a missing change proves nothing if it may have expired
		return r.reject("has not committed", "choose --abort")
	}
	return nil
}

// decide records the operator's choice in the audit log, and makes it the transaction's outcome.
// Only the first recorded choice counts. A resolution that is repeated after an interruption, or
// that runs twice concurrently, therefore cannot send both commit and abort markers.
func (r *resolution) decide(ctx context.Context, in *adminv1.ResolveTransactionRequest) error {
	const commitFormat = "commit attempt %d"
	attempt, change := r.subject()
	prefix, choice := "transaction "+r.id.String()+": ", "abort"
	if r.saga {
		prefix = fmt.Sprintf("transaction %s, attempt %d: ", r.id, attempt)
	}
	if in.GetCommit() {
		choice = fmt.Sprintf(commitFormat, attempt)
	}
	if !in.GetDryRun() {
		op, err := r.service.audit.Begin(ctx, in.GetReason(), actionDecide, prefix+choice, nil)
		if err == nil {
			err = r.service.audit.End(ctx, op, "recorded")
		}
		if err != nil {
			return err
		}
	}
	state, err := r.service.state(ctx)
	if err != nil {
		return err
	}
	// Read the choice back, because an earlier or concurrent command may have recorded another one first.
	for _, op := range state.OperationsOfLog() {
		if first, ok := strings.CutPrefix(op.GetSubject(), prefix); ok && op.GetAction() == actionDecide {
			choice = first
			r.addEvidence("%s decided to %s", op.GetAuthor(), choice)
			break
		}
	}
	failure := txn.Errorf(errcode.Aborted, "an operator aborted the transaction; nothing took effect")
	r.chosenCommit = choice != "abort"
	switch {
	case r.chosenCommit:
		if _, err := fmt.Sscanf(choice, commitFormat, &attempt); err != nil {
			return txn.Errorf(errcode.Internal, "decision %q in the audit log: %w", choice, err)
		}
		failure = txn.Errorf(errcode.FailedPrecondition, "the request took effect, but its response was lost").
			With(errdetail.Outcome, errdetail.OutcomeKept)
		// With the cut number of the transaction's other changes, the missing ones join the same cut.
		r.decision.End(attempt, &rkcyv1.Marker{Attempt: attempt, CutNumber: change.GetCutNumber()})
	case r.saga:
		r.decision.End(attempt)
	default: // an isolated transaction commits at most once, so all its attempts abort
		r.decision.End(math.MaxUint32)
	}
	// This error keeps the idempotency key in use, so that a retry of the request cannot repeat the saga's steps.
	if r.saga && (r.chosenCommit || r.stored.pending+len(r.stored.changes) > 0 || !r.stored.retained) {
		failure = txn.Errorf(errcode.FailedPrecondition,
			"an operator ended the saga, whose progress was lost; its completed steps may not have been undone").
			With(errdetail.Kept, "unknown") // not errdetail.OutcomeKept, which clients take for a success
		r.addEvidence("the saga cannot continue, and its completed steps are not undone")
	}
	if r.saga && len(r.unproven()) > 0 { // the saga must not end while other attempts still need a choice
		return nil
	}
	r.decision.Response, r.forced = &rkcyv1.Response{TxnId: r.id[:], Error: txnstate.ErrorToProto(failure)}, true
	if !r.recorded() {
		return r.reject("holds a lock from a later attempt than the one that committed", "this is a bug; please report it")
	}
	return nil
}

// send sends the commit or abort markers that release the transaction's locks. It then sends the outcome to
// the transaction's idempotency record, so that waiting retries get their response. It returns the
// partitions that it wrote to. Call it only if the outcome is known, as reported by r.recorded().
func (r *resolution) send(ctx context.Context) (sent []logrecord.TopicPartition, err error) {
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
		tp      logrecord.TopicPartition
		attempt uint32 // 0 for the idempotency record
	}
	done := map[target]bool{}
	// Markers first, as in a normal commit: a retry that gets the response must find the transaction's effects.
	for _, state := range []string{logreader.StatePrepared, logreader.StateKeyRunning} {
		for _, at := range r.waits {
			to := target{r.service.catalog.processPartition(at), attemptOf(at)}
			message := r.release(at)
			if at.GetState() != state || done[to] || message == nil {
				continue
			}
			value, err := proto.Marshal(message)
			if err == nil {
				err = producer.Send(ctx, to.tp.Topic, to.tp.Partition, r.id[:], value)
			}
			if err != nil {
				return nil, err
			}
			done[to] = true
			if !slices.Contains(sent, to.tp) {
				sent = append(sent, to.tp)
			}
		}
	}
	return sent, nil
}

// release returns the message that releases a lock, or that completes a running idempotency record.
// It returns nil if the outcome that the message needs is unknown.
func (r *resolution) release(at *adminv1.WaitingTransaction) *rkcyv1.ProcessRecord {
	if m := r.marker(at); m != nil {
		return &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Marker{Marker: m}}
	}
	if at.GetState() != logreader.StateKeyRunning || r.decision.Response == nil {
		return nil
	}
	response := proto.CloneOf(r.decision.Response)
	idempotency.StripDetails(response)
	return &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Outcome{Outcome: &rkcyv1.Outcome{Key: at.GetKey(), Response: response}}}
}

// ResolveLocks resolves the transactions that hold locks in the given process partitions and whose
// outcome is recorded. It is safe to call at any time, even from several processes at once.
func (s *transactionAPI) ResolveLocks(ctx context.Context, tps []logrecord.TopicPartition) error {
	log, err := s.openLog()
	if err != nil {
		return err
	}
	defer log.close()
	locks, err := s.listWaits(ctx, &adminv1.ListTransactionsRequest{States: []string{logreader.StatePrepared}})
	if err != nil {
		return err
	}
	var ids []txn.ID // oldest first
	for _, lock := range locks {
		if id, err := txn.ParseID(lock.GetTxnId()); err == nil && slices.Contains(tps, s.catalog.processPartition(lock)) &&
			!slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	logged, historyErr, err := log.reader.Outcomes(ctx, ids, ids[0].Time().Add(-logreader.ClockSkew))
	if err != nil {
		return err
	}
	// Markers are delivered before the transaction's response. If a lock still exists after the
	// processors have caught up, its marker must have been lost. The marker of a saga that has not
	// ended may still be in transit, but a second copy is harmless.
	if err := log.awaitProcessed(ctx, tps); err != nil {
		return err
	}
	if locks, err = s.listWaits(ctx, &adminv1.ListTransactionsRequest{States: []string{logreader.StatePrepared}}); err != nil {
		return err
	}
	errs := []error{historyErr}
	for _, id := range ids {
		if slices.ContainsFunc(locks, func(lock *adminv1.WaitingTransaction) bool { return lock.GetTxnId() == id.String() }) {
			r := &resolution{service: s, log: log, id: id, decision: logged[id].Decision}
			errs = append(errs, r.runUnattended(ctx))
		}
	}
	return errors.Join(errs...)
}

// runUnattended resolves the transaction if its recorded outcome can be applied without an
// operator's decision. Otherwise it does nothing.
func (r *resolution) runUnattended(ctx context.Context) (err error) {
	if err = r.readWaits(ctx); err != nil || len(r.waits) == 0 || !r.recorded() {
		return err
	}
	_, err = r.service.audit.Run(ctx, "a lock has outlived its transaction", actionResolve, "transaction "+r.id.String(),
		func() (string, error) {
			_, err := r.send(ctx)
			return r.result(), err
		})
	return err
}
