package admin

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/order"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// States of a transaction that holds or waits for something.
const (
	StatePrepared = "prepared"
	StateWaiting  = "waiting"
	// stateRestarting is of one that has died and begins again when it can.
	stateRestarting = "restarting"
	StateDelayed    = "delayed"
	// StateCalling is of one that waits for another service.
	StateCalling = "calling"
	StateStuck   = "stuck"
	// stateKeyRunning is of one whose idempotency key is claimed, and which has not ended;
	// stateRepeats of a repeat of a request, which waits for the outcome of the first one.
	stateKeyRunning = "key_running"
	stateKeyWaiting = "key_waiting"
)

// waitingStates returns those that a transaction in a list can have.
func waitingStates() []string {
	return []string{StatePrepared, StateWaiting, stateRestarting, StateDelayed, StateCalling, StateStuck}
}

// waiting is a transaction that holds an instance, or waits for one or for a time. One that
// does both, or holds several, is there as often.
type waiting struct {
	*adminv1.WaitingTransaction
	// sequence is the order of those that wait in a partition.
	sequence uint64
}

// ListTransactions implements adminv1.PlatformServiceServer.
func (s *Service) ListTransactions(ctx context.Context, in *adminv1.ListTransactionsRequest) (*adminv1.ListTransactionsResponse, error) {
	found, err := s.waiting(ctx, in)
	if err != nil {
		return nil, err
	}
	if in.GetKey() == "" {
		slices.Reverse(found)
	}
	out := &adminv1.ListTransactionsResponse{Total: int64(len(found))}
	out.Transactions, out.NextPageToken, err = page(found, in.GetPageSize(), in.GetPageToken())
	return out, err
}

// waiting returns what a filter names, the oldest first, and those that wait for one
// instance in the order in which they do. A transaction that is between two partitions just
// then is not among them.
func (s *Service) waiting(ctx context.Context, in *adminv1.ListTransactionsRequest) ([]*adminv1.WaitingTransaction, error) {
	if err := first(Check(in), s.checkConcern(in.GetConcern())); err != nil {
		return nil, err
	}
	before, reason := time.Now().UnixMilli()-in.GetOlderThanMs(), strings.ToLower(in.GetError())
	found, err := s.scan(ctx, in.GetConcern(), in.GetKey(), func(r *rkcyv1.StateRecord) *waiting {
		w := waitingOf(r)
		if w == nil || len(in.GetStates()) > 0 && !slices.Contains(in.GetStates(), w.GetState()) || in.GetKey() != "" && in.GetKey() != w.GetKey() ||
			in.GetOlderThanMs() > 0 && w.GetSubmittedMs() >= before || !strings.Contains(strings.ToLower(w.GetReason()), reason) {
			return nil
		}
		return w
	})
	if err != nil {
		return nil, err
	}
	slices.SortFunc(found, func(a, b *waiting) int {
		if a.GetConcern() == b.GetConcern() && a.GetKey() == b.GetKey() && a.GetState() == StateWaiting && b.GetState() == StateWaiting {
			return cmp.Compare(a.sequence, b.sequence)
		}
		return cmp.Or(cmp.Compare(a.GetSubmittedMs(), b.GetSubmittedMs()), cmp.Compare(a.GetTxnId(), b.GetTxnId()), cmp.Compare(a.GetConcern(), b.GetConcern()),
			cmp.Compare(a.GetKey(), b.GetKey()), cmp.Compare(a.GetState(), b.GetState()))
	})
	out := make([]*adminv1.WaitingTransaction, len(found))
	for i, w := range found {
		out[i] = w.WaitingTransaction
	}
	return out, nil
}

// scan reads the state topics, all partitions at once: they are short. It returns what take
// makes of the records that are live. A record that cannot be read is passed over: processors
// have the last word on it. concern and key, where not empty, leave the other partitions out.
func (s *Service) scan(ctx context.Context, concern, key string, take func(*rkcyv1.StateRecord) *waiting) ([]*waiting, error) {
	names := s.Router.Names()
	concerns, live, newest := map[string]string{}, map[record.TopicPartition]map[string]*waiting{}, map[record.TopicPartition]*order.State{}
	for _, c := range s.Router.Config().GetConcerns() {
		topic := names.StateTopic(c.GetName())
		concerns[topic] = c.GetName()
		for p := range c.GetPartitions() {
			if (concern == "" || concern == c.GetName()) && (key == "" || p == record.PartitionFor([]byte(key), c.GetPartitions())) {
				tp := record.TopicPartition{Topic: topic, Partition: p}
				live[tp], newest[tp] = map[string]*waiting{}, &order.State{}
			}
		}
	}
	admin, err := kafka.NewAdmin(s.Log)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	ends, err := admin.EndOffsets(ctx, slices.Collect(maps.Keys(live)))
	if err != nil {
		return nil, unavailable(err)
	}
	from := map[record.TopicPartition]int64{}
	maps.DeleteFunc(ends, func(_ record.TopicPartition, end int64) bool { return end == 0 })
	for tp := range ends {
		from[tp] = kafka.OffsetBeginning
	}
	err = s.Log.Live(ctx, from, ends, func(batch []record.Record) error {
		for _, r := range batch {
			tp := record.TopicPartition{Topic: r.Topic, Partition: r.Partition}
			state := &rkcyv1.StateRecord{}
			if !order.Replace(newest[tp], live[tp], &r) || len(r.Value) == 0 || proto.Unmarshal(r.Value, state) != nil {
				continue
			}
			if w := take(state); w != nil {
				w.Concern, w.Partition = concerns[r.Topic], r.Partition
				if p := state.GetLock().GetIntent(); p != nil {
					w.Intent = Tree(s.Types.Value(w.GetConcern(), p))
				}
				live[tp][string(r.Key)] = w
			}
		}
		return nil
	})

	if err = cmp.Or(err, ctx.Err()); err != nil { // Live ends with its context, too
		return nil, unavailable(err)
	}
	var out []*waiting
	for _, own := range live {
		out = append(out, slices.Collect(maps.Values(own))...)
	}
	return out, nil
}

func waitingOf(r *rkcyv1.StateRecord) *waiting {
	switch k := r.GetKind().(type) {
	case *rkcyv1.StateRecord_Lock:
		return &waiting{WaitingTransaction: &adminv1.WaitingTransaction{
			TxnId: idText(k.Lock.GetTxnId()), State: StatePrepared, Key: k.Lock.GetKey(), Access: accessText(k.Lock.GetAccess()),
			SubmittedMs: k.Lock.GetSubmitTimeMs(), Attempt: k.Lock.GetAttempt(),
		}}
	case *rkcyv1.StateRecord_SuspendedVisit:
		v := k.SuspendedVisit.GetVisit()
		w := &adminv1.WaitingTransaction{
			TxnId: idText(v.GetTxn().GetId()), State: parkedState(k.SuspendedVisit), Key: k.SuspendedVisit.GetKey(), Access: accessText(k.SuspendedVisit.GetAccess()),
			SubmittedMs: v.GetTxn().GetSubmitTimeMs(), DueMs: k.SuspendedVisit.GetDueMs(), Attempt: v.GetAttempt(), Reason: v.GetUndo().GetMessage(),
			Calls: CallsText(k.SuspendedVisit),
		}
		if v.GetUndo() == nil {
			w.DeadlineMs = v.GetTxn().GetDeadlineMs()
		}
		for _, s := range v.GetTxn().GetSteps() {
			w.Commands = append(w.Commands, s.GetConcern()+"."+s.GetCommand())
		}
		return &waiting{w, k.SuspendedVisit.GetSequence()}
	}
	return nil
}

// CallsText says what is known of a step that calls another service; "" if none does.
func CallsText(p *rkcyv1.SuspendedVisit) string {
	c := p.GetCall()
	if c == nil {
		return ""
	}
	v := p.GetVisit()
	text := "since " + time.UnixMilli(c.GetSinceMs()).UTC().Format(time.RFC3339)
	if protocol.CheckVisit(v) == nil && len(protocol.StepsOf(v)) > 0 {
		text = protocol.StepAt(v, protocol.StepsOf(v)[0]).GetCommand() + " " + text
	}
	if c.GetFailed() > 0 {
		text += fmt.Sprintf(", %s, the last one: %s", choose(c.GetFailed() == 1, "1 call has failed", fmt.Sprint(c.GetFailed(), " calls have failed")), c.GetError())
	}
	return text
}

// whereabouts returns what a transaction holds and waits for.
func (s *Service) whereabouts(ctx context.Context, id txn.ID) ([]*adminv1.WaitingTransaction, error) {
	found, err := s.scan(ctx, "", "", func(r *rkcyv1.StateRecord) *waiting { return whereabout(r, id) })
	out := make([]*adminv1.WaitingTransaction, len(found))
	for i, w := range found {
		out[i] = w.WaitingTransaction
	}
	slices.SortFunc(out, func(a, b *adminv1.WaitingTransaction) int {
		return cmp.Or(cmp.Compare(a.GetConcern(), b.GetConcern()), cmp.Compare(a.GetPartition(), b.GetPartition()), cmp.Compare(a.GetKey(), b.GetKey()), cmp.Compare(a.GetState(), b.GetState()))
	})
	return out, err
}

// whereabout returns what a state record says of a transaction; nil if it is about
// something else.
func whereabout(r *rkcyv1.StateRecord, id txn.ID) *waiting {
	if w := waitingOf(r); w != nil && w.GetTxnId() == id.String() {
		return w
	}
	e, state := r.GetIdempotencyRecord(), ""
	switch {
	case e == nil || e.GetOutcome() != nil: // it has its answer
		return nil
	case string(e.GetTxnId()) == string(id[:]):
		state = stateKeyRunning
	case slices.ContainsFunc(e.GetWaiters(), func(w *rkcyv1.WaitingRetry) bool { return string(w.GetTxnId()) == string(id[:]) }):
		state = stateKeyWaiting
	default:
		return nil
	}
	return &waiting{WaitingTransaction: &adminv1.WaitingTransaction{TxnId: id.String(), State: state, Key: e.GetKey(), SubmittedMs: id.Time().UnixMilli()}}
}
