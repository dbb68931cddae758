package livequery

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/changefeed"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// configs follows the versions of the config Concerns, from the start of their topic. Hub.mu guards its fields.
type configs struct {
	// feed is nil until it has started.
	feed *changefeed.Feed
	// version is the latest one before the offset next.
	version uint64
	next    int64
	err     error
	// changed is closed and replaced whenever another field changes.
	changed chan struct{}
}

// latestConfig returns the latest version of the config Concerns that was published before the call.
func (h *Hub) latestConfig(ctx context.Context) (uint64, error) {
	h.mu.Lock()
	if h.configs == nil || h.configs.err != nil {
		c := &configs{changed: make(chan struct{})}
		h.configs = c
		h.running.Go(func() { h.followConfigs(c) }) // the caller is a query, so Close is still waiting
	}
	c := h.configs
	h.mu.Unlock()

	var end logreader.Offsets
	for {
		h.mu.Lock()
		now := *c
		h.mu.Unlock()
		if now.err == nil && now.feed != nil && end == nil {
			end, now.err = now.feed.End(ctx)
		}
		if now.err != nil {
			return 0, fmt.Errorf("cannot follow the config Concerns: %w", now.err)
		}
		if end != nil && now.next >= end[h.configPartition()] {
			return now.version, nil
		}
		select {
		case <-now.changed:
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
}

func (h *Hub) configPartition() logrecord.TopicPartition {
	return logrecord.TopicPartition{Topic: h.cfg.Feeds.ConfigTopic()}
}

// followConfigs keeps c up to date until the hub is closed or the feed fails.
func (h *Hub) followConfigs(c *configs) {
	update := func(edit func()) {
		h.mu.Lock()
		defer h.mu.Unlock()
		edit()
		close(c.changed)
		c.changed = make(chan struct{})
	}
	take := func(records []*logrecord.Record) error {
		for _, r := range records {
			v := &rkcyv1.ConfigVersion{}
			err := proto.Unmarshal(r.Value, v)
			update(func() {
				c.next = r.Next()
				if err == nil && v.GetVersion() == c.version+1 { // as for processors, the first record with each version wins
					c.version++
					h.watches.note(change{txnstate.ConfigHash, c.version})
				}
			})
		}
		return nil
	}
	feed, err := h.cfg.Feeds.Acquire(h.ctx, h.configPartition().Topic)
	if err == nil {
		defer feed.Release()
		update(func() { c.feed = feed })
		err = feed.Follow(h.ctx, logreader.Offsets{h.configPartition(): 0}, take)
	}
	update(func() {
		c.err = err
		h.watches.note(change{instance: txnstate.ConfigHash}) // the queries run again, and so start another follower
	})
}
