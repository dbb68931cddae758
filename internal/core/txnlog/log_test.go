package txnlog_test

import (
	"context"
	"maps"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/record"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

var (
	process = record.TopicPartition{Topic: "a.process"}
	state0  = record.TopicPartition{Topic: "a.state"}
	state1  = record.TopicPartition{Topic: "a.state", Partition: 1}
	storage = record.TopicPartition{Topic: "a.storage"}

	layout = txnlog.NewLayout(
		txnlog.Topic{Name: process.Topic, Kind: txnlog.KindProcess, Concern: "a", Partitions: 1},
		txnlog.Topic{Name: state0.Topic, Kind: txnlog.KindState, Concern: "a", Partitions: 2},
		txnlog.Topic{Name: storage.Topic, Kind: txnlog.KindStorage, Concern: "a", Partitions: 1})
)

// memoryLog is an in-memory txnlog.Log. Like Kafka, its Read may deliver records beyond the end.
type memoryLog struct {
	mu      sync.Mutex
	records map[record.TopicPartition][]record.Record
	start   txnlog.Offsets
	applied int64
	now     time.Time
	more    chan struct{} // closed and replaced by every append
}

func newLog() *memoryLog {
	return &memoryLog{
		records: map[record.TopicPartition][]record.Record{}, start: txnlog.Offsets{}, now: time.Now(),
		more: make(chan struct{}),
	}
}

// append appends m, or a tombstone if m is nil.
func (l *memoryLog) append(tp record.TopicPartition, key string, sequence uint64, m proto.Message) {
	value, err := proto.Marshal(m)
	if err != nil {
		panic(err)
	}
	l.appendRaw(tp, key, sequence, value)
}

func (l *memoryLog) appendRaw(tp record.TopicPartition, key string, sequence uint64, value []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.now = l.now.Add(time.Millisecond)
	l.records[tp] = append(l.records[tp], record.Record{
		Topic: tp.Topic, Partition: tp.Partition, Offset: int64(len(l.records[tp])), Key: []byte(key), Value: value,
		Sequence: sequence, Time: l.now,
	})
	close(l.more)
	l.more = make(chan struct{})
}

func (l *memoryLog) respond(id txn.ID, r *rkcyv1.Response) {
	r = proto.CloneOf(r)
	r.TxnId, r.EndedMs = id[:], l.time().UnixMilli()
	raw, err := proto.Marshal(r)
	if err != nil {
		panic(err)
	}
	var b idempotency.Builder
	b.Add(idempotency.Digest{}, nil, raw)
	l.append(storage, "\x00", 0, &rkcyv1.Change{Outcomes: b.Finish(r.GetEndedMs())})
}

func (l *memoryLog) time() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.now
}

func (l *memoryLog) Applied(context.Context) (txnlog.Offsets, error) {
	return txnlog.Offsets{storage: l.applied}, nil
}

func (*memoryLog) Layout() *txnlog.Layout { return layout }

func (l *memoryLog) Start(context.Context, []record.TopicPartition) (txnlog.Offsets, error) {
	return maps.Clone(l.start), nil
}

func (l *memoryLog) End(ctx context.Context, tps []record.TopicPartition) (txnlog.Offsets, error) {
	return l.Since(ctx, tps, time.Unix(1<<40, 0))
}

func (l *memoryLog) Since(_ context.Context, tps []record.TopicPartition, at time.Time) (txnlog.Offsets, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := txnlog.Offsets{}
	for _, tp := range tps {
		n := l.start[tp]
		for n < int64(len(l.records[tp])) && l.records[tp][n].Time.Before(at) {
			n++
		}
		out[tp] = n
	}
	return out, nil
}

// poll returns the records from the given offsets on, and advances the offsets.
func (l *memoryLog) poll(from txnlog.Offsets) (batch []record.Record, more <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for tp, offset := range from {
		batch = append(batch, l.records[tp][max(offset, l.start[tp]):]...)
		from[tp] = int64(len(l.records[tp]))
	}
	return batch, l.more
}

func (l *memoryLog) Read(ctx context.Context, from, _ txnlog.Offsets, fn func([]record.Record) error) error {
	if ctx.Err() != nil {
		return nil //nolint:nilerr // as txnlog.Log specifies
	}
	batch, _ := l.poll(maps.Clone(from))
	return fn(batch)
}

func (l *memoryLog) Follow(ctx context.Context, _ *txnlog.Layout, from txnlog.Offsets, fn func([]record.Record) error) error {
	for {
		batch, more := l.poll(from)
		if err := fn(batch); err != nil {
			return err
		}
		select {
		case <-more:
		case <-ctx.Done():
			return nil
		}
	}
}

// Responses of each rank.
var (
	failure     = &rkcyv1.Error{Code: errcode.DeadlineExceeded}
	rejected    = &rkcyv1.Response{Attempts: 1, Error: failure}
	stuck       = sagaError(errdetail.SagaStuck)
	compensated = sagaError(errdetail.SagaCompensated)
	committed   = &rkcyv1.Response{Attempts: 2, CutNumber: 7}
)

func sagaError(state string) *rkcyv1.Response {
	return &rkcyv1.Response{Attempts: 1, Error: &rkcyv1.Error{Code: errcode.Aborted, Details: map[string]string{errdetail.Saga: state}}}
}

// firstVisit returns the first visit of a transaction that calls a function.
func firstVisit(id txn.ID) *rkcyv1.Visit {
	return &rkcyv1.Visit{Attempt: 1, Txn: &rkcyv1.Transaction{
		Id: id[:], ReplyTo: &rkcyv1.ReplyTo{}, Call: &rkcyv1.Step{Function: "f"},
	}}
}

func visitRecord(id txn.ID) *rkcyv1.ProcessRecord {
	return &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: firstVisit(id)}}
}

// stateRecord returns a state record that shows the transaction waiting in the given state.
func stateRecord(id txn.ID, state string) *rkcyv1.StateRecord {
	v, entry := &rkcyv1.SuspendedVisit{Visit: firstVisit(id)}, &rkcyv1.IdempotencyRecord{TxnId: id[:]}
	switch state {
	case txnlog.StatePrepared:
		return &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Lock{Lock: &rkcyv1.Lock{TxnId: id[:]}}}
	case txnlog.StateKeyWaiting:
		original := txn.NewID()
		entry = &rkcyv1.IdempotencyRecord{TxnId: original[:], Waiters: []*rkcyv1.WaitingRetry{{TxnId: id[:]}}}
		fallthrough
	case txnlog.StateKeyRunning:
		return &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_IdempotencyRecord{IdempotencyRecord: entry}}
	case txnlog.StateRestarting:
		v.Placeholder = true
	case txnlog.StateDelayed:
		v.DueMs = 1
	case txnlog.StateSleeping, txnlog.StateAwaiting:
		step := &rkcyv1.Step{Wait: &rkcyv1.Wait{UntilMs: 1}}
		if state == txnlog.StateAwaiting {
			step.Command = txn.CommandRead
		}
		v.DueMs, v.Visit.Txn.Mode, v.Visit.Saga = 1, rkcyv1.Mode_MODE_SAGA, &rkcyv1.Saga{Steps: []*rkcyv1.Step{step}}
	case txnlog.StateCalling:
		v.DueMs, v.Call = 1, &rkcyv1.CallState{}
	case txnlog.StateStuck:
		v.Stuck = true
	}
	return &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: v}}
}
