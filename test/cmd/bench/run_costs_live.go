package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	edgeclient "github.com/rocketcycle/rocketcycle/pkg/edge/client"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	costsv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/costs/proto/costs/v1"
)

// The operations of the "costs" workload that depend on the number of subscribers.

// subscribers is a set of end users, each with a connection of its own and one subscription.
type subscribers struct {
	site    *costSite
	running *errgroup.Group
	// ended is done when a subscription has failed, or after stop.
	ended  <-chan struct{}
	cancel context.CancelFunc
	start  func(subscribe func(context.Context) error)
	joined int
	// events has an element for each event that a subscriber has received.
	events chan struct{}
}

// subscription follows live data as one user, and calls received for each event.
type subscription func(ctx context.Context, c *edgeclient.Client, user int, received func() error) error

func (s *costSite) newSubscribers(ctx context.Context) *subscribers {
	ctx, cancel := context.WithCancel(ctx)
	running, ctx := errgroup.WithContext(ctx)
	return &subscribers{
		site: s, running: running, ended: ctx.Done(), cancel: cancel, events: make(chan struct{}, costMembers),
		start: func(subscribe func(context.Context) error) { running.Go(func() error { return subscribe(ctx) }) },
	}
}

// join adds n subscribers one after another. Each has received its first event before the next one starts.
func (all *subscribers) join(n int, subscribe subscription) error {
	for range n {
		user := all.joined
		all.joined++
		token, err := all.site.tokens.Token(auth.Principal{Name: fmt.Sprint("user", user)})
		if err != nil {
			return err
		}
		c, err := edgeclient.New(edgeclient.Config{
			Addrs: []string{all.site.servers[0].GRPC}, Token: func() (string, error) { return token, nil },
		})
		if err != nil {
			return err
		}
		all.start(func(ctx context.Context) error {
			defer c.Close()
			return subscribe(ctx, c, user, func() error {
				select {
				case all.events <- struct{}{}:
				case <-ctx.Done():
				}
				return ctx.Err()
			})
		})
		if err := all.await(1); err != nil {
			return err
		}
	}
	return nil
}

// await waits for n events.
func (all *subscribers) await(n int) error {
	for range n {
		select {
		case <-all.events:
		case <-all.ended:
			return fmt.Errorf("a subscription has ended: %w", all.running.Wait())
		}
	}
	return nil
}

func (all *subscribers) stop() {
	all.cancel()
	_ = all.running.Wait() // await has reported any earlier error
}

// changeLiveQuery has as many rows as subscribers.
func (s *costSite) changeLiveQuery(ctx context.Context) error {
	const changes = 10
	size := 100 * s.scale
	first, err := s.client.Ranking(ctx, &costsv1.Range{Count: 1})
	if err != nil {
		return err
	}
	watchers := s.newSubscribers(ctx)
	defer watchers.stop()
	err = watchers.join(size, func(ctx context.Context, c *edgeclient.Client, _ int, received func() error) error {
		return edgeclient.SubscribeQuery(ctx, c, costsv1.Costs_Ranking_FullMethodName, &costsv1.Range{Count: int64(size)},
			func(_ *costsv1.ScoreList, failure error) error { return errors.Join(failure, received()) })
	})
	if err != nil {
		return err
	}
	score := first.GetScores()[0]
	return s.cost(ctx, "a row changes in a live query with this many rows and subscribers", size, changes, func() error {
		return all(ctx, changes, 1, func(ctx context.Context, _ int) error {
			score.Games++
			if _, err := s.client.SetScore(ctx, score); err != nil {
				return err
			}
			return watchers.await(size)
		})
	})
}

func (s *costSite) joinSharedQuery(ctx context.Context) error {
	const joiners = 100
	size := 250 * s.scale
	members := s.newSubscribers(ctx)
	defer members.stop()
	notice := func(ctx context.Context, c *edgeclient.Client, _ int, received func() error) error {
		return edgeclient.SubscribeQuery(ctx, c, costsv1.Costs_ShowNotice_FullMethodName, &costsv1.Key{Id: "welcome"},
			func(_ *costsv1.Notice, failure error) error { return errors.Join(failure, received()) })
	}
	if err := members.join(size, notice); err != nil {
		return err
	}
	return s.cost(ctx, "a member connects, and joins a live query that others share", size, joiners, func() error {
		return members.join(joiners, notice)
	})
}

// writeBesideLists changes scores that are in none of the lists, whose ranges are all negative.
func (s *costSite) writeBesideLists(ctx context.Context) error {
	writes := s.times(10_000)
	const operation = "a write beside unaffected live lists with ranges"
	size, games := 100*s.scale, int64(0)
	write := func() error {
		games++
		return all(ctx, writes, hotInFlight, func(ctx context.Context, i int) error {
			_, err := s.client.SetScore(ctx, &costsv1.Score{Id: strconv.Itoa(i), Points: int64(10 * i), Games: games})
			return err
		})
	}
	// The first round restores the points, so that the others leave the index alone.
	if err := errors.Join(write(), s.awaitDatabase(ctx), s.cost(ctx, operation, 0, writes, write)); err != nil {
		return err
	}
	readers := s.newSubscribers(ctx)
	defer readers.stop()
	err := readers.join(size, func(ctx context.Context, c *edgeclient.Client, user int, received func() error) error {
		filter := fmt.Sprintf(`board = %q AND points >= %d AND points < %d`, leaderboard, -10*(user+1), -10*user)
		list := &edgev1.SubscribeListRequest{Concern: costsv1.ScoreConcern, Filter: filter, OrderBy: "points", Limit: 20}
		return c.SubscribeList(ctx, list, func([]*edgev1.ListRow) error { return received() })
	})
	if err != nil {
		return err
	}
	return s.cost(ctx, operation, size, writes, write)
}
