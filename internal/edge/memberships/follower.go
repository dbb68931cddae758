package memberships

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// refreshPrice is for reading a membership again. It is cached, and shares its read with others.
	refreshPrice = budget.KeyPrice / 2
	// refreshPercent is the part of a user's budget that those reads may take, which is 200 memberships by default. They
	// cannot pause as other work of a stream does, because the stream would be stale.
	refreshPercent = 40
)

// user identifies an end user in the same way as its budget does.
type user struct{ name, tenant string }

// follower is a user whose streams depend on memberships, and who pays for keeping them fresh.
type follower struct {
	account budget.Account
	// streams counts the streams that depend on each membership, by its key. limited counts those for which it takes room.
	streams, limited map[string]int
}

// checkRoom returns an error if a stream cannot depend on a membership, because its user's streams depend on too many
// others. mu must be held, as for addFollower and removeFollower.
func (c *Cache) checkRoom(s *Stream, key string) error {
	f, rate := c.followers[s.user()], s.account.Rate()
	if f == nil || f.limited[key] > 0 || rate == 0 {
		return nil
	}
	const pricePerSecond = refreshPrice * (time.Second / refreshInterval)
	if limit := int(rate * refreshPercent / 100 / pricePerSecond); len(f.limited) >= limit {
		return txn.Errorf(errcode.FailedPrecondition,
			"the caller's subscriptions would involve more than %d tenants; close some, or ask for less at once%s",
			len(f.limited), staffnote.New("the limit follows from budget_ms of edge.callers in the platform file"))
	}
	return nil
}

func (c *Cache) addFollower(s *Stream, d *dependency) {
	f := c.followers[s.user()]
	if f == nil {
		f = &follower{account: s.account, streams: map[string]int{}, limited: map[string]int{}}
		c.followers[s.user()] = f
	}
	f.streams[d.key]++
	if d.limited {
		f.limited[d.key]++
	}
}

func (c *Cache) removeFollower(s *Stream, d *dependency) {
	f := c.followers[s.user()]
	decrement(f.streams, d.key)
	if d.limited {
		decrement(f.limited, d.key)
	}
	if len(f.streams) == 0 {
		delete(c.followers, s.user())
	}
}

func decrement(counts map[string]int, key string) {
	counts[key]--
	if counts[key] == 0 {
		delete(counts, key)
	}
}

// Run keeps reading the memberships on which streams depend, until ctx is done.
func (c *Cache) Run(ctx context.Context) {
	var reads sync.WaitGroup
	defer reads.Wait()
	for supervise.Sleep(ctx, refreshInterval) == nil {
		if keys := c.chargeRefresh(); len(keys) > 0 {
			reads.Go(func() { // one slow key must not delay the next read of all the others
				limited, cancel := context.WithTimeout(ctx, lifetime)
				defer cancel()
				c.load(limited, keys, func(string) {})
			})
		}
	}
}

// chargeRefresh charges each follower for one read of its memberships, and returns their keys. The users with the fewest come
// first. If there is no time to read all, the streams that become stale are then those of the users who have caused that.
func (c *Cache) chargeRefresh() (keys []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	byCount := func(a, b *follower) int { return cmp.Compare(len(a.streams), len(b.streams)) }
	for _, f := range slices.SortedFunc(maps.Values(c.followers), byCount) {
		f.account.Charge(time.Duration(len(f.streams)) * refreshPrice)
		keys = slices.AppendSeq(keys, maps.Keys(f.streams))
	}
	return keys
}
