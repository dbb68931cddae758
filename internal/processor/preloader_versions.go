package processor

import (
	"context"
	"slices"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// supervise preloads until ctx ends, and drops the unused rows of each table whose version changes. Another program may have
// changed those rows, and no change in the log would ever correct them.
func (pl *preloader) supervise(ctx context.Context) {
	if !slices.ContainsFunc(pl.p.cfg.Concerns, func(c Served) bool { return c.Preload }) {
		return
	}
	var preloading sync.WaitGroup
	defer preloading.Wait()
	var last map[string]string
	// outdated holds the partitions whose rows have yet to be dropped. One that is being taken over stays until it is found.
	outdated := map[logrecord.TopicPartition]bool{}
	for started := false; ; {
		select {
		case <-pl.p.tableVersions.attempted:
		case <-ctx.Done():
			return
		}
		tableVersions, known := pl.p.tableVersions.last()
		if known && !started { // no row may be older than the first table versions
			started, last = true, tableVersions
			preloading.Go(func() { pl.run(ctx) })
		}
		for _, c := range pl.p.cfg.Concerns {
			if name := c.Definition.Name; c.Preload && tableVersions[name] != last[name] {
				for _, tp := range logrecord.Partitions(c.Topics.Process, c.Partitions) {
					outdated[tp] = true
				}
			}
		}
		last = tableVersions
		for tp := range outdated {
			found := pl.drop(tp)
			if found {
				delete(outdated, tp)
			}
		}
	}
}

// drop drops the preloaded rows of a partition, and reports whether it has found its cache.
func (pl *preloader) drop(tp logrecord.TopicPartition) (found bool) {
	if pl.p.standby.dropPreloaded(tp) {
		return true
	}
	if at := pl.p.views.get(tp); at != nil {
		at.worker.call(func() { found = at.worker.engine.DropPreloaded(at.view) })
	}
	return found
}

// dropPreloaded is like preloader.drop for the standby's copies. It is safe for concurrent use.
func (s *standby) dropPreloaded(tp logrecord.TopicPartition) (found bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.copies[tp]
	if c != nil {
		c.DropPreloaded()
		s.trim()
	}
	return c != nil
}
