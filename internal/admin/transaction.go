package admin

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// clockSkew is how far the clocks of edges and processors may be apart.
	clockSkew = time.Minute
	// pollPause is how long WaitTransaction rests between two looks at the log.
	pollPause = 50 * time.Millisecond
)

// GetTransaction implements adminv1.TransactionServiceServer, from the log and the history.
func (s *Service) GetTransaction(ctx context.Context, in *adminv1.GetTransactionRequest) (*adminv1.TransactionStatus, error) {
	out, err := s.find(ctx, in.GetId(), (*search).status)
	if err != nil || out.GetState() != adminv1.TransactionStatus_STATE_UNKNOWN || s.History == nil {
		return out, err
	}
	id, _ := txn.ParseID(in.GetId()) // find has read it
	if e, ok, err := s.History.Find(ctx, id); err == nil && ok {
		out.State, out.Error, out.Attempts, out.Results = adminv1.TransactionStatus_STATE_ABORTED, e.Answer.GetError(), e.Answer.GetAttempts(), e.Answer.GetResults()
		if e.State == StateCommitted {
			out.State = adminv1.TransactionStatus_STATE_COMMITTED
		}
	}
	return out, nil
}

// WaitTransaction implements adminv1.TransactionServiceServer, from the log alone.
func (s *Service) WaitTransaction(ctx context.Context, in *adminv1.WaitTransactionRequest) (*adminv1.TransactionStatus, error) {
	return s.find(ctx, in.GetId(), (*search).await)
}

func (s *Service) find(ctx context.Context, text string, tell func(*search, context.Context) (*adminv1.TransactionStatus, error)) (*adminv1.TransactionStatus, error) {
	id, err := txn.ParseID(text)
	if err != nil {
		return nil, err
	}
	f, err := s.search(ctx, id)
	if err != nil {
		return nil, err
	}
	defer f.close()
	return tell(f, ctx)
}

// CancelTransaction implements adminv1.TransactionServiceServer.
func (s *Service) CancelTransaction(ctx context.Context, in *adminv1.CancelTransactionRequest) (*adminv1.TransactionStatus, error) {
	return s.act(ctx, in, "cancel", s.cancel)
}

// RetryTransaction implements adminv1.TransactionServiceServer.
func (s *Service) RetryTransaction(ctx context.Context, in *adminv1.RetryTransactionRequest) (*adminv1.TransactionStatus, error) {
	return s.act(ctx, in, "retry", s.retry)
}

type act = func(context.Context, txn.ID) (*adminv1.TransactionStatus, error)

// act does something with one transaction, and leaves it in the audit log.
func (s *Service) act(ctx context.Context, in interface {
	GetId() string
	GetReason() string
}, action string, do act) (*adminv1.TransactionStatus, error) {
	id, err := txn.ParseID(in.GetId())
	if err != nil {
		return nil, err
	}
	if err := shortReason(in); err != nil {
		return nil, err
	}
	op, err := s.Begin(ctx, in.GetReason(), action, "transaction "+id.String(), nil)
	if err != nil {
		return nil, err
	}
	status, err := do(ctx, id)
	outcome := "it is " + StateText(status.GetState())
	if err != nil {
		outcome = err.Error()
	}
	if noted := s.End(ctx, op, outcome); noted != nil && err == nil {
		return nil, noted
	}
	return status, err
}

// search is one look-up, which remembers how far it has read.
type search struct {
	service *Service
	id      txn.ID
	admin   *kafka.Admin
	reader  *kafka.Reader
	next    map[record.TopicPartition]int64 // of the response topic
	last    *rkcyv1.Response
}

func (s *Service) search(ctx context.Context, id txn.ID) (*search, error) {
	admin, err := kafka.NewAdmin(s.Log)
	if err != nil {
		return nil, err
	}
	var tps []record.TopicPartition
	for slot := range s.Router.Config().GetEdgeSlots() {
		tps = append(tps, record.TopicPartition{Topic: s.Router.Names().ResponseTopic(), Partition: slot})
	}
	next, err := admin.OffsetsSince(ctx, tps, id.Time().Add(-clockSkew))
	if err != nil {
		admin.Close()
		return nil, unavailable(err)
	}
	reader, err := kafka.NewReader(s.Log)
	if err != nil {
		admin.Close()
		return nil, err
	}
	return &search{service: s, id: id, admin: admin, reader: reader, next: next}, nil
}

func (s *search) close() {
	s.reader.Close()
	s.admin.Close()
}

// look reads what has been answered since the last look. One request tells in which
// partitions that is.
func (s *search) look(ctx context.Context) error {
	ends, err := s.admin.EndOffsets(ctx, slices.Collect(maps.Keys(s.next)))
	if err != nil {
		return unavailable(err)
	}
	for tp, from := range s.next {
		end, err := s.reader.ReadUntil(ctx, tp, from, ends[tp], func(r record.Record) error {
			if !bytes.Equal(r.Key, s.id[:]) {
				return nil
			}
			answer := &rkcyv1.Response{}
			if err := proto.Unmarshal(r.Value, answer); err != nil {
				return fmt.Errorf("response at %s[%d]@%d: %w", r.Topic, r.Partition, r.Offset, err)
			}
			s.last = answer
			return nil
		})
		if err != nil {
			return unavailable(err)
		}
		s.next[tp] = max(from, end)
	}
	return nil
}

// status puts together what is known.
func (s *search) status(ctx context.Context) (*adminv1.TransactionStatus, error) {
	if err := s.look(ctx); err != nil {
		return nil, err
	}
	out := &adminv1.TransactionStatus{Id: s.id.String(), State: adminv1.TransactionStatus_STATE_UNKNOWN}
	stuck := s.last.GetError().GetDetails()[errdetail.Saga] == errdetail.SagaStuck
	switch {
	case s.last != nil && s.last.GetError() == nil:
		out.State, out.Results = adminv1.TransactionStatus_STATE_COMMITTED, s.last.GetResults()
	case s.last != nil && !stuck:
		out.State = adminv1.TransactionStatus_STATE_ABORTED
	}
	out.Error, out.Attempts = s.last.GetError(), s.last.GetAttempts()
	if s.last != nil && !stuck {
		return out, nil
	}
	if stuck {
		out.State = adminv1.TransactionStatus_STATE_RUNNING // unless it is found to be stuck still
	}
	var err error
	if out.At, err = s.service.whereabouts(ctx, s.id); err != nil {
		return nil, err
	}
	for _, at := range out.GetAt() {
		switch at.GetState() {
		case StateStuck:
			out.State = adminv1.TransactionStatus_STATE_STUCK
			return out, nil
		case StateDelayed:
			out.State = adminv1.TransactionStatus_STATE_DELAYED
		case stateKeyRunning, stateKeyWaiting: // what it does itself, says more
			if out.GetState() == adminv1.TransactionStatus_STATE_UNKNOWN {
				out.State = adminv1.TransactionStatus_STATE_RUNNING
			}
		default:
			out.State = adminv1.TransactionStatus_STATE_RUNNING
		}
	}
	return out, nil
}

// statusReserve is what is left of a caller's time to look for a transaction in, in the
// state of every partition, which takes seconds where machines are busy.
const statusReserve = 10 * time.Second

func (s *search) await(ctx context.Context) (*adminv1.TransactionStatus, error) {
	if at, ok := ctx.Deadline(); ok {
		early, cancel := context.WithDeadline(ctx, at.Add(-min(statusReserve, time.Until(at)/2)))
		defer cancel()
		return s.awaitUntil(ctx, early)
	}
	return s.awaitUntil(ctx, ctx)
}

func (s *search) awaitUntil(ctx, early context.Context) (*adminv1.TransactionStatus, error) {
	for {
		if err := s.look(ctx); err != nil {
			return nil, err
		}
		if s.last != nil {
			// A stuck saga that is being tried again has an answer, but not
			// its last.
			out, err := s.status(ctx)
			if err != nil || ended(out.GetState()) {
				return out, err
			}
		}
		select {
		case <-early.Done():
			return s.status(ctx)
		case <-time.After(pollPause):
		}
	}
}

// ended reports whether a transaction goes no further by itself.
func ended(state adminv1.TransactionStatus_State) bool {
	switch state {
	case adminv1.TransactionStatus_STATE_COMMITTED, adminv1.TransactionStatus_STATE_ABORTED, adminv1.TransactionStatus_STATE_STUCK:
		return true
	default:
		return false
	}
}

// StateText returns a state in lower case, as people type it.
func StateText(s adminv1.TransactionStatus_State) string {
	return strings.ToLower(strings.TrimPrefix(s.String(), "STATE_"))
}

// cancel asks every partition to refuse a transaction, and returns how it
// ended: cancelled, or with another outcome that came first. The log decides.
func (s *Service) cancel(ctx context.Context, id txn.ID) (*adminv1.TransactionStatus, error) {
	f, err := s.search(ctx, id)
	if err != nil {
		return nil, err
	}
	defer f.close()
	if err := f.look(ctx); err != nil || f.last != nil {
		if err != nil {
			return nil, err
		}
		return f.status(ctx)
	}
	// One that waits for its time ends where it waits. Any other began before now, and ends
	// within MaxTimeout.
	expires := time.Now().Add(txn.MaxTimeout + clockSkew)
	err = s.tellAll(ctx, id, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Cancel{
		Cancel: &rkcyv1.Cancel{TxnId: id[:], ExpiresMs: expires.UnixMilli()},
	}})
	if err != nil {
		return nil, err
	}
	return f.await(ctx)
}

// retry goes on with a saga that is stuck, and returns what has become of it. A
// transaction that is not stuck is an Error with errcode.FailedPrecondition.
func (s *Service) retry(ctx context.Context, id txn.ID) (*adminv1.TransactionStatus, error) {
	f, err := s.search(ctx, id)
	if err != nil {
		return nil, err
	}
	defer f.close()
	before, err := f.status(ctx)
	if err == nil && f.last != nil && !ended(before.GetState()) {
		// It was answered as stuck. The state topic shows that after the next checkpoint.
		soon, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		before, err = f.awaitUntil(ctx, soon)
	}
	if err != nil {
		return nil, err
	}
	if before.GetState() != adminv1.TransactionStatus_STATE_STUCK {
		return nil, txn.Errorf(errcode.FailedPrecondition, "transaction %v is not stuck, so there is nothing to try again", id).
			With(errdetail.TxnID, id.String())
	}
	f.last = nil
	if err := s.tellAll(ctx, id, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Retry{Retry: &rkcyv1.Retry{TxnId: id[:]}}}); err != nil {
		return nil, err
	}
	return f.await(ctx)
}

// tellAll writes a record to every process partition, since nobody knows which
// of them has the transaction.
func (s *Service) tellAll(ctx context.Context, id txn.ID, r *rkcyv1.ProcessRecord) error {
	value, err := proto.Marshal(r)
	if err != nil {
		return fmt.Errorf("transaction: %w", err)
	}
	producer, err := kafka.NewProducer(s.Log)
	if err != nil {
		return err
	}
	defer producer.Close()
	names := s.Router.Names()
	for _, c := range s.Router.Config().GetConcerns() {
		for p := range c.GetPartitions() {
			if err := producer.Send(ctx, names.ProcessTopic(c.GetName()), p, id[:], value); err != nil {
				return err
			}
		}
	}
	return nil
}
