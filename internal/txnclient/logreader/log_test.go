package logreader_test

import (
	"context"
	"maps"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

var (
	process = logrecord.TopicPartition{Topic: "a.process"}
	state0  = logrecord.TopicPartition{Topic: "a.state"}
	state1  = logrecord.TopicPartition{Topic: "a.state", Partition: 1}
	storage = logrecord.TopicPartition{Topic: "a.storage"}

	layout = logreader.NewLayout(
		logreader.Topic{Name: process.Topic, Kind: logreader.KindProcess, Concern: "a", Partitions: 1},
		logreader.Topic{Name: state0.Topic, Kind: logreader.KindState, Concern: "a", Partitions: 2},
		logreader.Topic{Name: storage.Topic, Kind: logreader.KindStorage, Concern: "a", Partitions: 1})
)

// memoryLog is an in-memory logreader.Log. Like Kafka, its Read may deliver records beyond the end.
type memoryLog struct {
	mu      sync.Mutex
	records map[logrecord.TopicPartition][]logrecord.Record
	start   logreader.Offsets
	applied int64
	now     time.Time
	more    chan struct{} // closed and replaced by every append
}

func newLog() *memoryLog {
	return &memoryLog{
		records: map[logrecord.TopicPartition][]logrecord.Record{}, start: logreader.Offsets{}, now: time.Now(),
		more: make(chan struct{}),
	}
}

// append appends m, or a tombstone if m is nil.
func (l *memoryLog) append(tp logrecord.TopicPartition, key string, sequence uint64, m proto.Message) {
	value, err := proto.Marshal(m)
	if err != nil {
		panic(err)
	}
	l.appendRaw(tp, key, sequence, value)
}

func (l *memoryLog) appendRaw(tp logrecord.TopicPartition, key string, sequence uint64, value []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.now = l.now.Add(time.Millisecond)
	l.records[tp] = append(l.records[tp], logrecord.Record{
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

func (l *memoryLog) Applied(context.Context) (logreader.Offsets, error) {
	return logreader.Offsets{storage: l.applied}, nil
}

func (*memoryLog) Layout() *logreader.Layout { return layout }

func (l *memoryLog) Start(context.Context, []logrecord.TopicPartition) (logreader.Offsets, error) {
	return maps.Clone(l.start), nil
}

func (l *memoryLog) End(ctx context.Context, tps []logrecord.TopicPartition) (logreader.Offsets, error) {
	return l.Since(ctx, tps, time.Unix(1<<40, 0))
}

func (l *memoryLog) Since(_ context.Context, tps []logrecord.TopicPartition, at time.Time) (logreader.Offsets, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := logreader.Offsets{}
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
func (l *memoryLog) poll(from logreader.Offsets) (batch []logrecord.Record, more <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for tp, offset := range from {
		batch = append(batch, l.records[tp][max(offset, l.start[tp]):]...)
		from[tp] = int64(len(l.records[tp]))
	}
	return batch, l.more
}

func (l *memoryLog) Read(ctx context.Context, from, _ logreader.Offsets, fn func([]logrecord.Record) error) error {
	if ctx.Err() != nil {
		return nil //nolint:nilerr // as logreader.Log specifies
	}
	batch, _ := l.poll(maps.Clone(from))
	return fn(batch)
}

func (l *memoryLog) Follow(ctx context.Context, _ *logreader.Layout, from logreader.Offsets, fn func([]logrecord.Record) error) error {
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
	case logreader.StatePrepared:
		return &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Lock{Lock: &rkcyv1.Lock{TxnId: id[:]}}}
	case logreader.StateKeyWaiting:
		original := txn.NewID()
		entry = &rkcyv1.IdempotencyRecord{TxnId: original[:], Waiters: []*rkcyv1.WaitingRetry{{TxnId: id[:]}}}
		fallthrough
	case logreader.StateKeyRunning:
		return &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_IdempotencyRecord{IdempotencyRecord: entry}}
	case logreader.StateRestarting:
		v.Placeholder = true
	case logreader.StateDelayed:
		v.DueMs = 1
	case logreader.StateSleeping, logreader.StateAwaiting:
		step := &rkcyv1.Step{Wait: &rkcyv1.Wait{UntilMs: 1}}
		if state == logreader.StateAwaiting {
			step.Command = txn.CommandRead
		}
		v.DueMs, v.Visit.Txn.Mode, v.Visit.Saga = 1, rkcyv1.Mode_MODE_SAGA, &rkcyv1.Saga{Steps: []*rkcyv1.Step{step}}
	case logreader.StateCalling:
		v.DueMs, v.Call = 1, &rkcyv1.CallState{}
	case logreader.StateStuck:
		v.Stuck = true
	}
	return &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: v}}
}
