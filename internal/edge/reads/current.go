package reads

import (
	"context"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// current is a memberships.Source that prefers direct reads.
func (s *Service) current(ctx context.Context, concern string, keys []string, each func(string, *rkcyv1.Instance)) {
	var chunks sync.WaitGroup
	defer chunks.Wait()
	for some := range slices.Chunk(keys, s.cfg.MaxKeys) {
		chunks.Go(func() {
			if !s.cfg.TransactionsOnly { // a stale membership would hide the result even of a transaction from a new member
				some = s.readDirectly(ctx, tunnel.Read{Concern: concern, Keys: some}, each)
			}
			Linearizable(s.cfg.Runner)(ctx, concern, some, each)
		})
	}
}

// readDirectly calls each for the keys that their owners serve, and returns the others.
func (s *Service) readDirectly(ctx context.Context, read tunnel.Read, each func(string, *rkcyv1.Instance)) (others []string) {
	served := make([]bool, len(read.Keys))
	take := func(i int, _ string, a tunnel.Answer) {
		if a.Err == nil {
			served[i] = true
			each(read.Keys[i], a.Instance)
		}
	}
	unserved := func() (indexes []int) {
		for i := range served {
			if !served[i] {
				indexes = append(indexes, i)
			}
		}
		return indexes
	}
	answers, _ := s.cfg.Local(ctx, read) // after an error, the keys take the other paths
	for i, a := range answers {
		take(i, "", a)
	}
	s.readFromOwners(ctx, read, unserved(), take)
	for _, i := range unserved() {
		others = append(others, read.Keys[i])
	}
	return others
}

// Linearizable returns a memberships.Source that reads each key in a transaction.
func Linearizable(runner txn.Runner) memberships.Source {
	return func(ctx context.Context, concern string, keys []string, each func(string, *rkcyv1.Instance)) {
		var g errgroup.Group
		g.SetLimit(maxLogReads)
		for _, key := range keys {
			if ctx.Err() != nil {
				break
			}
			g.Go(func() error {
				if instance, err := ThroughLog(ctx, runner, concern, key); err == nil {
					each(key, instance)
				}
				return nil
			})
		}
		_ = g.Wait() // a key that has failed is left out
	}
}
