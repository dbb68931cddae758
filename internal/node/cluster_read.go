package node

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Details of the error of a read with redirect.
const (
	// DetailOwner is the id of the node that says it owns the instance, and
	// DetailOwnerGRPC and DetailOwnerHTTP where clients reach it, if they do.
	DetailOwner     = "owner"
	DetailOwnerGRPC = "owner_grpc"
	DetailOwnerHTTP = "owner_http"
	// DetailOwnerEpoch rises when the owner changes.
	DetailOwnerEpoch = "owner_epoch"
	// DetailRetryAfter is when it is worth to ask again, in ms: at once at the
	// owner, or later here where none is known.
	DetailRetryAfter = "retry_after_ms"
)

const (
	// maxHops is how often an owner is looked for.
	maxHops = 3
	// ownerPause is about how long it is waited for another owner after one has
	// refused.
	ownerPause = 20 * time.Millisecond
	// ownerWait bounds what an owner may take for a read that waits for nothing.
	// After it, the log is the faster way.
	ownerWait = time.Second
)

// owners asks other nodes for what they own.
type owners struct {
	node *Node
}

// place is who says that it owns a partition. A place that has refused is not
// asked again.
type place struct {
	node  string
	epoch int64
}

// find returns who owns an instance, this node excepted.
func (o owners) find(of, key string) (owner cluster.Node, epoch int64, ok bool) {
	g := o.node.gossip
	started := o.node.admin.Load()
	if g == nil || g.cluster == nil || started == nil {
		return owner, 0, false
	}
	topic, partition, err := started.Router.Route(of, key)
	if err != nil {
		return owner, 0, false
	}
	owner, epoch, ok = g.cluster.Owner(topic, partition)
	return owner, epoch, ok && owner.ID != g.cluster.Self().ID
}

// read asks the owners of some of the keys of r, by index, and gives what they
// answer to took. The rest is for the log: what nobody owns, what has moved for
// the third time, and what is owned by a node that cannot be reached.
func (o owners) read(ctx context.Context, r processor.Read, missing []int, took func(i int, node string, f processor.Found)) {
	if o.node.gossip == nil || o.node.gossip.client == nil {
		return
	}
	refused, silent := map[place]bool{}, map[string]bool{}
	for hop := range maxHops {
		groups := map[place][]int{}
		for _, i := range missing {
			owner, epoch, ok := o.find(r.Concern, r.Keys[i])
			at := place{owner.ID, epoch}
			if ok && owner.Tunnel != "" && !refused[at] && !silent[owner.ID] {
				groups[at] = append(groups[at], i)
			}
		}
		if len(groups) == 0 {
			return
		}
		var mu sync.Mutex
		var asking sync.WaitGroup
		missing = nil
		for at, list := range groups {
			asking.Go(func() {
				answers, err := o.ask(ctx, at.node, r, list)
				mu.Lock()
				defer mu.Unlock()
				if err != nil {
					o.node.cfg.Logger.Debug("an owner was not reached; reading through the log", "node", at.node, "error", err)
					silent[at.node] = true
					return
				}
				o.node.counts.remoteReads.Add(uint64(len(list)))
				for n, a := range answers {
					if e := txn.AsError(a.Err); a.Err != nil && e.Details[processor.DetailNotOwner] == "true" {
						refused[at] = true
						missing = append(missing, list[n])
						continue
					}
					took(list[n], at.node, processor.Found{Instance: a.Instance, Err: a.Err})
				}
			})
		}
		asking.Wait()
		if len(missing) == 0 || hop == maxHops-1 {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(ownerPause/2 + rand.N(ownerPause)): //nolint:gosec // jitter
		}
	}
}

func (o owners) ask(ctx context.Context, node string, r processor.Read, list []int) ([]tunnel.Answer, error) {
	keys := make([]string, len(list))
	for n, i := range list {
		keys[n] = r.Keys[i]
	}
	wait := ownerWait
	if at, ok := ctx.Deadline(); ok && r.Session { // it may have to wait, and time is left for the log
		wait = max(wait, time.Until(at)*3/4)
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	return o.node.gossip.client.Read(ctx, node, tunnel.Read{Concern: r.Concern, Keys: keys, Session: r.Session, After: r.After})
}

// redirect is the answer to a client that asks owners itself.
func (o owners) redirect(of, key string) error {
	owner, epoch, ok := o.find(of, key)
	if !ok {
		return txn.Errorf(errcode.Unavailable, "%s %q is not owned by this node, and it is not known by whom; ask again", of, key).
			With(processor.DetailNotOwner, "true").With(DetailRetryAfter, strconv.FormatInt(ownerPause.Milliseconds(), 10))
	}
	e := txn.Errorf(errcode.Unavailable, "%s", fmt.Sprintf("%s %q is owned by node %s; ask that", of, key, owner.ID)).
		With(processor.DetailNotOwner, "true").With(DetailOwner, owner.ID).With(DetailOwnerEpoch, strconv.FormatInt(epoch, 10)).With(DetailRetryAfter, "0")
	if owner.GRPC != "" {
		e = e.With(DetailOwnerGRPC, owner.GRPC).With(DetailOwnerHTTP, owner.HTTP)
	}
	return e
}
