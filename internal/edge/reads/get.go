package reads

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/internal/limit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// MaxKeys limits the keys of one Get.
	MaxKeys = 1000
	// maxTransactions limits the concurrent transactions of one Get, and the reads for which one caller has not paid yet.
	maxTransactions = 16
	// minReadTime is the time for which the edge waits for an end user's read even if the client does not.
	minReadTime = time.Second
)

// ReaderConfig configures a Reader. With only a Runner, every read is a transaction.
type ReaderConfig struct {
	Runner txn.Runner
	// Local reads directly from the local processor. It returns no answers if there is no processor for the Concern.
	Local func(context.Context, tunnel.Read) ([]tunnel.Answer, error)
	// Peers finds and calls the other nodes. It needs Route and Logger.
	Peers Peers
	// Route returns the process topic and partition of an instance.
	Route  func(concern, key string) (topic string, partition int32, err error)
	Logger *slog.Logger
}

// Reader reads committed instances, without applying a visibility rule. It is safe for concurrent use.
type Reader struct {
	cfg         ReaderConfig
	remoteReads atomic.Uint64
	// unpaid limits the reads of a caller with a budget. Their price is known only afterward, so a burst must not get far ahead.
	unpaid limit.Queue[budget.Account]
}

// NewReader returns a Reader.
func NewReader(cfg ReaderConfig) *Reader {
	return &Reader{cfg: cfg, unpaid: limit.Queue[budget.Account]{Turns: maxTransactions}}
}

// RemoteReads returns the number of keys that were read from other nodes.
func (r *Reader) RemoteReads() uint64 { return r.remoteReads.Load() }

// Found is the result for one key.
type Found struct {
	// Instance is nil, or has version 0, if there is none.
	Instance *rkcyv1.Instance
	Err      error
	// Node is the other node that has served the read, or "".
	Node          string
	InTransaction bool
	// ID is that of the transaction, if it has found the instance.
	ID txn.ID
}

// Get calls each once for every key, with its index, and possibly concurrently. A result reflects every transaction that was
// acknowledged before the call. The caller in ctx pays for the bytes. A key is served by the first of these that can:
//
//  1. the local processor;
//  2. the processor that gossip names as its owner;
//  3. a transaction.
func (r *Reader) Get(ctx context.Context, concern string, keys []string, each func(i int, f Found)) {
	account := budget.From(ctx)
	ctx, cancel := outlastClient(ctx)
	defer cancel()
	deliver := func(i int, f Found) {
		account.Charge(budget.Bytes(len(f.Instance.GetValue()))) // the response may have none of those bytes
		each(i, f)
	}
	read := tunnel.Read{Concern: concern, Keys: keys}
	left := r.askLocally(ctx, read, deliver)
	if len(left) > 0 {
		left = r.askOwners(ctx, read, left, deliver)
	}
	if len(left) > 0 {
		r.runTransactions(ctx, read, left, deliver)
	}
}

// One is Get for a single key.
func (r *Reader) One(ctx context.Context, concern, key string) (*rkcyv1.Instance, error) {
	var found Found
	r.Get(ctx, concern, []string{key}, func(_ int, f Found) { found = f })
	return found.Instance, found.Err
}

// Memberships is a memberships.Source.
func (r *Reader) Memberships(ctx context.Context, concern string, keys []string, each func(string, *rkcyv1.Instance)) {
	var chunks sync.WaitGroup
	defer chunks.Wait()
	for some := range slices.Chunk(keys, MaxKeys) {
		chunks.Go(func() {
			r.Get(ctx, concern, some, func(i int, f Found) {
				if f.Err == nil {
					each(some[i], f.Instance)
				}
			})
		})
	}
}

// askLocally delivers the keys that the local processor serves, and returns the indexes of the others.
func (r *Reader) askLocally(ctx context.Context, read tunnel.Read, deliver func(int, Found)) (left []int) {
	var answers []tunnel.Answer
	if r.cfg.Local != nil {
		answers, _ = r.cfg.Local(ctx, read) // after an error there are none, and a transaction reports it
	}
	for i := range read.Keys {
		if len(answers) == 0 || isNotOwner(answers[i].Err) {
			left = append(left, i)
			continue
		}
		deliver(i, Found{Instance: answers[i].Instance, Err: answers[i].Err})
	}
	return left
}

func isNotOwner(err error) bool {
	return err != nil && txn.AsError(err).Details[errdetail.NotOwner] == "true"
}

// runTransactions reads the keys with the given indexes in one transaction each.
func (r *Reader) runTransactions(ctx context.Context, read tunnel.Read, indexes []int, deliver func(int, Found)) {
	var g errgroup.Group
	g.SetLimit(maxTransactions)
	for _, i := range indexes {
		// Each transaction has a goroutine, so all requests of a caller share one limit. A lone key may have its permit already.
		release := func() {}
		if len(read.Keys) > 1 {
			var err error
			if release, err = r.awaitPermit(ctx); err != nil {
				deliver(i, Found{Err: err})
				continue
			}
		}
		g.Go(func() error {
			defer release()
			deliver(i, r.runTransaction(ctx, read.Concern, read.Keys[i]))
			return nil
		})
	}
	_ = g.Wait() // the errors have been delivered
}

// runTransaction reads an instance without a caller. Otherwise an end user could look up the transaction's status, which
// shows whether the instance exists.
func (r *Reader) runTransaction(ctx context.Context, concern, key string) Found {
	ctx = txn.WithCaller(ctx, txn.Caller{})
	result, err := r.cfg.Runner.Run(ctx, txn.Step{Concern: concern, Key: key, Command: txn.CommandRead, Access: rkcyv1.Access_ACCESS_READ})
	budget.From(ctx).Charge(budget.Logged(len(key))) // no processor charges for a request without a caller
	found := Found{InTransaction: true}
	if err == nil {
		found.Instance, found.ID = &rkcyv1.Instance{Value: result.Value, Version: result.Version}, result.ID
	} else if txn.CodeOf(err) != errcode.NotFound {
		found.Err = err
	}
	return found
}

// awaitPermit waits until the caller in ctx may begin another read that it has not paid for.
func (r *Reader) awaitPermit(ctx context.Context) (release func(), err error) {
	account := budget.From(ctx)
	if account == (budget.Account{}) {
		return func() {}, nil
	}
	ticket, err := r.unpaid.Acquire(ctx, account)
	if err != nil {
		return nil, txn.Errorf(errcode.Unavailable, "the request ended while it waited for the caller's other reads; try again")
	}
	return ticket.Leave, nil
}

// outlastClient returns a context that ends with ctx, but for a caller with a budget not before minReadTime. The edge learns
// the price of a read only from its result, so a client that left at once would read for free.
func outlastClient(ctx context.Context) (context.Context, context.CancelFunc) {
	if budget.From(ctx) == (budget.Account{}) {
		return ctx, func() {}
	}
	earliest := time.Now().Add(minReadTime)
	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = earliest.Add(time.Minute)
	} else if deadline.Before(earliest) {
		deadline = earliest
	}
	longer, cancel := context.WithDeadline(context.WithoutCancel(ctx), deadline)
	stop := context.AfterFunc(ctx, func() {
		if errors.Is(ctx.Err(), context.Canceled) {
			time.AfterFunc(time.Until(earliest), cancel)
		}
	})
	return longer, func() {
		stop()
		cancel()
	}
}
