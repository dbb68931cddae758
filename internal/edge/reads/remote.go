package reads

import (
	"context"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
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

func (s *Service) remoteOwner(concern, key string) (owner cluster.Node, epoch int64, ok bool) {
	topic, partition, err := s.cfg.Route(concern, key)
	if err != nil {
		return owner, 0, false
	}
	return s.cfg.Peers.RemoteOwner(topic, partition)
}

// readFromOwners reads keys from the nodes that own them. The missing parameter lists their indexes
// in r.Keys. Each result is passed to the deliver callback, never concurrently. A key is skipped if
// its owner is unknown or unreachable, or if maxHops owners have rejected it.
func (s *Service) readFromOwners(ctx context.Context, r tunnel.Read, missing []int, deliver func(i int, node string, a tunnel.Answer)) {
	if s.cfg.Peers.Tunnel() == nil {
		return
	}
	stale, unreachable := map[ownership]bool{}, map[string]bool{}
	for hop := range maxHops {
		groups := map[ownership][]int{}
		for _, i := range missing {
			owner, epoch, ok := s.remoteOwner(r.Concern, r.Keys[i])
			if o := (ownership{owner.ID, epoch}); ok && owner.Tunnel != "" && !stale[o] && !unreachable[owner.ID] {
				groups[o] = append(groups[o], i)
			}
		}
		var mu sync.Mutex
		var wg sync.WaitGroup
		missing = nil
		for o, indexes := range groups {
			wg.Go(func() {
				answers, err := s.callOwner(ctx, o.node, r, indexes)
				mu.Lock()
				defer mu.Unlock()
				if err != nil {
					s.cfg.Logger.Debug("cannot reach an owner; reading through the log", "node", o.node, "error", err)
					unreachable[o.node] = true
					return
				}
				for n, a := range answers {
					if isNotOwner(a.Err) {
						stale[o] = true
						missing = append(missing, indexes[n])
						continue
					}
					deliver(indexes[n], o.node, a)
				}
			})
		}
		wg.Wait()
		if len(missing) == 0 || hop == maxHops-1 {
			return
		}
		if supervise.Sleep(ctx, hopDelay/2+rand.N(hopDelay)) != nil { //nolint:gosec // jitter needs no secure randomness
			return
		}
	}
}

// callOwner reads the keys of r with the given indexes from a node.
func (s *Service) callOwner(ctx context.Context, node string, r tunnel.Read, indexes []int) ([]tunnel.Answer, error) {
	keys := make([]string, len(indexes))
	for n, i := range indexes {
		keys[n] = r.Keys[i]
	}
	r.Keys = keys
	return s.askOwner(ctx, node, r)
}

// askOwner sends a read to another node.
func (s *Service) askOwner(ctx context.Context, node string, r tunnel.Read) ([]tunnel.Answer, error) {
	// After a timeout the tunnel avoids the node, also for writes. A client's own deadline must therefore only cancel the call.
	call, cancel := context.WithTimeout(context.WithoutCancel(ctx), ownerTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	answers, err := s.cfg.Peers.Tunnel().Read(call, node, r)
	s.remoteReads.Add(uint64(len(answers)))
	return answers, err
}

// redirect returns the error that sends a client to the owner of an instance.
func (s *Service) redirect(concern, key string) error {
	owner, epoch, ok := s.remoteOwner(concern, key)
	if !ok {
		return txn.Errorf(errcode.Unavailable, "%s %q is not owned by this node, and its owner is unknown; try again", concern, key).
			With(errdetail.NotOwner, "true").With(errdetail.RetryAfter, strconv.FormatInt(quantity.CeilMs(hopDelay), 10))
	}
	err := txn.Errorf(errcode.Unavailable, "%s %q is owned by node %s; send the read there", concern, key, owner.ID).
		With(errdetail.NotOwner, "true").With(errdetail.Owner, owner.ID).With(errdetail.OwnerEpoch,
		strconv.FormatInt(epoch, 10)).With(errdetail.RetryAfter, "0")
	if owner.GRPC != "" {
		err = err.With(errdetail.OwnerGRPC, owner.GRPC).With(errdetail.OwnerHTTP, owner.HTTP)
	}
	return err
}
