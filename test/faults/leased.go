package faults

import (
	"context"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// reader is the client number of the direct reads in a history.
const reader = -1

// keepReading makes direct reads until ctx is done. They are not operations of the load, because they can succeed while
// no transaction does, but the isolation checker sees them.
func (l *load) keepReading(ctx context.Context) {
	rng := rand.New(rand.NewPCG(l.seed, 0)) //nolint:gosec // a fixed seed makes the run reproducible
	objects := l.objects()
	for supervise.Sleep(ctx, max(pace, l.interval)) == nil {
		// The timeout is short, so that a frozen process also has recent reads to answer when it resumes.
		once, cancel := context.WithTimeout(ctx, time.Second)
		l.read(once, l.keyedEdge(rng), objects[rng.IntN(len(objects))])
		cancel()
	}
}

// read makes a direct read, and records it if it succeeds. It reports whether that has taken no transaction.
func (l *load) read(ctx context.Context, c grpc.ClientConnInterface, o isolation.Object) (leased bool) {
	began, got := l.recorder.Now(), newInstance()
	var header metadata.MD
	in := toJSON(step{Concern: o.Concern, Key: o.Key, Command: txn.CommandRead})
	if c.Invoke(ctx, readMethod, in, got, grpc.Header(&header)) != nil {
		return false
	}
	seen, err := operationsIn(got)
	if err != nil {
		l.t.Errorf("a read of %v: %v", o, err)
		return false
	}
	l.recorder.AddRead(reader, began, isolation.Step{Verb: isolation.ReadList, Object: o, Seen: seen})
	return len(header.Get(edge.TxnIDKey)) == 0
}
