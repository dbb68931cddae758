package push_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/livelist"
	"github.com/rocketcycle/rocketcycle/internal/edge/push"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// eventStream is a server stream that passes sent events to a channel.
type eventStream[E any] struct {
	grpc.ServerStream
	ctx    context.Context
	events chan *E
}

func (s eventStream[E]) Context() context.Context { return s.ctx }

func (s eventStream[E]) Send(e *E) error {
	select {
	case s.events <- e:
		return nil
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

func (s eventStream[E]) SendMsg(m any) error {
	if p, ok := m.(*dispatch.Prepared); ok {
		m = p.Message()
	}
	return s.Send(m.(*E))
}

// processor runs live queries on instances in memory. All belong to the Concern "a".
type processor struct {
	mu        sync.Mutex
	instances map[string]*rkcyv1.Instance
	runs      []rkcyv1.LiveRun
	// after, if set, is called at the end of each run, and can replace its read set or return an error.
	after func(ctx context.Context, result *txn.Result, reads *rkcyv1.ReadSet) error
	// worker, if set, admits each run and takes its time.
	worker *worker
}

func (p *processor) run(ctx context.Context, s txn.Step, why rkcyv1.LiveRun) (*txn.Result, *rkcyv1.ReadSet, error) {
	p.mu.Lock()
	found, after, worker := p.instances[s.Key], p.after, p.worker
	p.runs = append(p.runs, why)
	p.mu.Unlock()
	result := &txn.Result{Value: found.GetValue(), Version: found.GetVersion()}
	reads := &rkcyv1.ReadSet{
		Concerns: []string{s.Concern}, Instances: []uint64{txnstate.InstanceHash(s.Concern, s.Key)}, Versions: []uint64{result.Version},
	}
	if worker != nil {
		if err := worker.run(ctx, s.Key, why, reads); err != nil {
			return nil, nil, err
		}
	}
	if after != nil {
		if err := after(ctx, result, reads); err != nil {
			return nil, nil, err
		}
	}
	if result.Version == 0 {
		return nil, reads, txn.Errorf(errcode.NotFound, "it does not exist").With(errdetail.TxnID, txn.NewID().String())
	}
	return result, reads, nil
}

func (p *processor) store(key string, instance *rkcyv1.Instance) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.instances == nil {
		p.instances = map[string]*rkcyv1.Instance{}
	}
	p.instances[key] = instance
}

func (p *processor) setAfter(after func(context.Context, *txn.Result, *rkcyv1.ReadSet) error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.after = after
}

// takeRuns waits for a second in a synctest bubble, and returns the number of runs since the last call.
func (p *processor) takeRuns() int {
	time.Sleep(time.Second)
	p.mu.Lock()
	defer p.mu.Unlock()
	defer func() { p.runs = nil }()
	return len(p.runs)
}

func newService(t testing.TB, log *fakeLog, change func(*push.Config)) *push.Service {
	t.Helper()
	cfg := push.Config{
		InstanceType: func(concern string) protoreflect.FullName {
			return map[string]protoreflect.FullName{"a": "google.protobuf.StringValue"}[concern]
		},
		Run:   log.processor.run,
		Lists: livelist.Config{Positions: log.positions},
	}
	if change != nil {
		change(&cfg)
	}
	s := push.New(cfg)
	s.Start(log)
	t.Cleanup(s.Close)
	return s
}
