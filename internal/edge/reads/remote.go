package reads

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
)

const (
	// maxHops limits the attempts to read a key directly from its owner. An attempt is repeated if the node
	// rejects the read, for example because the partition has moved to another node.
	maxHops = 3
	// hopDelay is the average delay before a read that an owner rejected is retried. It gives
	// gossip time to announce the new owner.
	hopDelay = 20 * time.Millisecond
	// ownerTimeout is the timeout for a direct read. If the owner takes longer,
	// reading through the log is faster.
	ownerTimeout = time.Second
)

// Peers gives access to the other nodes of the cluster.
type Peers interface {
	// RemoteOwner returns the node that advertises a partition, unless it is the local node.
	RemoteOwner(topic string, partition int32) (owner cluster.Node, epoch int64, ok bool)
	// Tunnel returns the client for calls to other nodes, or nil without a tunnel.
	Tunnel() *tunnel.Client
}

// ownership identifies a node's tenure as the owner of a partition.
type ownership struct {
	node  string
	epoch int64
}

// askOwners delivers the keys with the given indexes from the nodes that own them. It returns the indexes of those whose owner is
// unknown or unreachable, or that maxHops owners have rejected.
func (r *Reader) askOwners(ctx context.Context, read tunnel.Read, indexes []int, deliver func(int, Found)) (left []int) {
	if r.cfg.Peers == nil || r.cfg.Peers.Tunnel() == nil {
		return indexes
	}
	rejecting := map[ownership]bool{}
	for hop := range maxHops {
		if hop > 0 && supervise.Sleep(ctx, hopDelay/2+rand.N(hopDelay)) != nil { //nolint:gosec // jitter needs no secure randomness
			break
		}
		groups := map[ownership][]int{}
		for _, i := range indexes {
			if o, ok := r.ownerOf(read.Concern, read.Keys[i]); ok && !rejecting[o] {
				groups[o] = append(groups[o], i)
			} else {
				left = append(left, i)
			}
		}
		indexes = nil
		var mu sync.Mutex
		var calls sync.WaitGroup
		for o, group := range groups {
			calls.Go(func() {
				rejected, err := r.askOwner(ctx, o.node, read, group, deliver)
				mu.Lock()
				defer mu.Unlock()
				if err != nil {
					r.cfg.Logger.Debug("cannot reach an owner; reading in a transaction", "node", o.node, "error", err)
					left = append(left, group...)
				}
				rejecting[o] = len(rejected) > 0
				indexes = append(indexes, rejected...)
			})
		}
		calls.Wait()
		if len(indexes) == 0 {
			break
		}
	}
	slices.Sort(left) // the caller has put the most urgent keys first
	return append(left, indexes...)
}

func (r *Reader) ownerOf(concern, key string) (_ ownership, ok bool) {
	topic, partition, err := r.cfg.Route(concern, key)
	if err != nil {
		return ownership{}, false
	}
	owner, epoch, ok := r.cfg.Peers.RemoteOwner(topic, partition)
	return ownership{owner.ID, epoch}, ok && owner.Tunnel != ""
}

// askOwner delivers the keys with the given indexes from one node, and returns the indexes of those that it rejects.
func (r *Reader) askOwner(
	ctx context.Context, node string, read tunnel.Read, indexes []int, deliver func(int, Found),
) (rejected []int, _ error) {
	part := tunnel.Read{Concern: read.Concern, Keys: make([]string, len(indexes))}
	for n, i := range indexes {
		part.Keys[n] = read.Keys[i]
	}
	// After a timeout the tunnel avoids the node, also for writes. A client's own deadline must therefore only cancel the call.
	call, cancel := context.WithTimeout(context.WithoutCancel(ctx), ownerTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	answers, err := r.cfg.Peers.Tunnel().Read(call, node, part)
	if err != nil {
		return nil, err
	}
	r.remoteReads.Add(uint64(len(answers)))
	for n, a := range answers {
		if isNotOwner(a.Err) {
			rejected = append(rejected, indexes[n])
		} else {
			deliver(indexes[n], Found{Instance: a.Instance, Err: a.Err, Node: node})
		}
	}
	return rejected, nil
}
