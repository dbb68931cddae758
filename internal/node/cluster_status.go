package node

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/resultcache"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// lookupWait is how long the status of a transaction is asked of other edges
	// before the log is read, and lookupHedge how long a transaction's end is waited
	// for at an edge that knows it before the log is read beside.
	lookupWait  = 150 * time.Millisecond
	lookupHedge = 500 * time.Millisecond
	// lookupEdges is how many edges are asked at most.
	lookupEdges = 32
)

// resultLookup finds out how a transaction ended without the log: from this node, or the
// edge that has submitted it. What none of them knows, the log does.
type resultLookup struct{ node *Node }

// status returns how a transaction ended; nil if no edge knows.
func (x resultLookup) status(ctx context.Context, id txn.ID) *adminv1.TransactionStatus {
	r := x.node.results.Find(id)
	if r == nil {
		r = x.ask(ctx, id)
	}
	if r == nil {
		return nil
	}
	x.node.counts.resultCacheHits.Add(1)
	return statusOf(id, r)
}

// ask asks all edges at once, and returns the first response.
func (x resultLookup) ask(ctx context.Context, id txn.ID) *rkcyv1.Response {
	ctx, cancel := context.WithTimeout(ctx, lookupWait)
	defer cancel()
	var mu sync.Mutex
	var found *rkcyv1.Response
	var asking sync.WaitGroup
	for _, edge := range x.edges() {
		asking.Go(func() {
			r, err := x.node.gossip.client.Result(ctx, edge, id, false, func() {})
			if err != nil || !resultcache.AnswersFor(r, id) {
				return
			}
			mu.Lock()
			found = r
			mu.Unlock()
			cancel()
		})
	}
	asking.Wait()
	return found
}

// edges are the other edges that can be asked.
func (x resultLookup) edges() (ids []string) {
	g := x.node.gossip
	if g == nil || g.client == nil {
		return nil
	}
	self := g.cluster.Self().ID
	for _, n := range g.cluster.Nodes() {
		if n.ID != self && n.Tunnel != "" && slices.Contains(strings.Split(n.Role, rolesSeparator), "edge") {
			ids = append(ids, n.ID)
		}
	}
	if len(ids) > lookupEdges {
		rand.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] }) //nolint:gosec // any will do
		ids = ids[:lookupEdges]
	}
	return ids
}

// wait waits for the end of a transaction. This node and the other edges are asked first;
// the log is read as soon as none of them knows the transaction, or it takes long.
func (x resultLookup) wait(ctx context.Context, id txn.ID, inLog func(context.Context) (*adminv1.TransactionStatus, error)) (*adminv1.TransactionStatus, error) {
	type outcome struct {
		status *adminv1.TransactionStatus
		err    error
		log    bool
	}
	if r := x.node.results.Find(id); r != nil {
		return statusOf(id, r), nil
	}
	ctx, cancel := context.WithCancel(ctx)
	outcomes := make(chan outcome, lookupEdges+2) // each sends once
	var asking sync.WaitGroup
	defer asking.Wait()
	defer cancel()
	nearby := 0
	look := func(result func() (*rkcyv1.Response, error)) {
		nearby++
		asking.Go(func() {
			r, err := result()
			if err != nil || !resultcache.AnswersFor(r, id) {
				outcomes <- outcome{}
				return
			}
			outcomes <- outcome{status: statusOf(id, r)}
		})
	}
	look(func() (*rkcyv1.Response, error) {
		return x.node.results.Result(ctx, id, true, func() error { return nil })
	})
	for _, edge := range x.edges() {
		look(func() (*rkcyv1.Response, error) {
			return x.node.gossip.client.Result(ctx, edge, id, true, func() {})
		})
	}
	reading := false
	read := func() {
		if reading {
			return
		}
		reading = true
		asking.Go(func() {
			status, err := inLog(ctx)
			outcomes <- outcome{status, err, true}
		})
	}
	hedge := time.NewTimer(lookupHedge)
	defer hedge.Stop()
	for {
		select {
		case <-hedge.C:
			read()
		case o := <-outcomes:
			if o.log {
				return o.status, o.err
			}
			if o.status != nil {
				x.node.counts.resultCacheHits.Add(1)
				return o.status, nil
			}
			if nearby--; nearby == 0 {
				read()
			}
		}
	}
}

// statusOf is what the log says of a transaction with that response.
func statusOf(id txn.ID, r *rkcyv1.Response) *adminv1.TransactionStatus {
	out := &adminv1.TransactionStatus{Id: id.String(), State: adminv1.TransactionStatus_STATE_ABORTED, Error: r.GetError(), Attempts: r.GetAttempts()}
	if r.GetError() == nil {
		out.State, out.Results = adminv1.TransactionStatus_STATE_COMMITTED, r.GetResults()
	}
	return out
}
