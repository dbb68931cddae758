package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// cluster manages the processors. It is not safe for concurrent use.
type cluster struct {
	cfg       Config
	site      site
	inside    []*running
	processes []*process
	stats     *Stats
	// disturbed is closed once both kinds of fault have occurred: a child process has been killed,
	// and then a processor has been replaced.
	disturbed chan struct{}

	// mu guards started, which also has the processors that have stopped.
	mu      sync.Mutex
	started []*processor.Processor
}

// running is a processor that runs in this process.
type running struct {
	p      *processor.Processor
	cancel context.CancelFunc
	done   chan error
}

func (c *cluster) startInside() error {
	cfg := c.site.processor(c.cfg.Stream)
	cfg.Now = c.cfg.Now
	p, err := processor.New(cfg)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	r := &running{p: p, cancel: cancel, done: make(chan error, 1)}
	go func() { r.done <- p.Run(ctx) }()
	c.inside = append(c.inside, r)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.started = append(c.started, p)
	return nil
}

func (c *cluster) stopInside(i int) error {
	r := c.inside[i]
	c.inside = append(c.inside[:i:i], c.inside[i+1:]...)
	r.cancel()
	if err := <-r.done; err != nil {
		return fmt.Errorf("stop a processor: %w", err)
	}
	s := r.p.Status()
	c.stats.Engine = c.stats.Engine.Add(s.Stats)
	return nil
}

func (c *cluster) startOutside() error {
	p, err := startProcess(c.cfg.Child, c.site)
	if err == nil {
		c.processes = append(c.processes, p)
	}
	return err
}

func (c *cluster) start() error {
	for range c.cfg.Processors {
		if err := c.startInside(); err != nil {
			return err
		}
	}
	if c.cfg.Child != "" {
		return c.startOutside()
	}
	return nil
}

func (c *cluster) stop() error {
	var faults []error
	for _, p := range c.processes {
		faults = append(faults, p.kill())
	}
	c.processes = nil
	for len(c.inside) > 0 {
		faults = append(faults, c.stopInside(0))
	}
	return errors.Join(faults...)
}

// disturb moves partitions until ctx is done, by alternately killing a child process and replacing
// a processor. Between faults it waits for ten successful operations, so that a slow machine still
// makes progress.
func (c *cluster) disturb(ctx context.Context, rng *rand.Rand, r *isolation.Recorder) error {
	if c.cfg.Disturb <= 0 {
		close(c.disturbed)
		return nil
	}
	tick := time.NewTicker(c.cfg.Disturb)
	defer tick.Stop()
	succeeded := 0
	for kill := true; ; kill = !kill {
		for wait := true; wait; wait = r.Succeeded() < succeeded+10 {
			select {
			case <-ctx.Done():
				return nil
			case <-tick.C:
			}
		}
		succeeded = r.Succeeded()
		var err error
		if kill && len(c.processes) > 0 {
			at := rng.IntN(len(c.processes))
			err = c.processes[at].kill()
			c.processes = append(c.processes[:at:at], c.processes[at+1:]...)
			c.stats.Kills++
			err = errors.Join(err, c.startOutside())
		} else {
			// Start the replacement first, so that a processor is always running.
			err = c.startInside()
			err = errors.Join(err, c.stopInside(rng.IntN(len(c.inside)-1)))
			c.stats.Moves++
			if c.stats.Moves == 1 {
				close(c.disturbed)
			}
		}
		if err != nil {
			return err
		}
	}
}

// topics creates the workload's topics.
func (s site) topics(ctx context.Context, log kafka.Config) error {
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return err
	}
	defer admin.Close()
	specs := []kafka.TopicSpec{{Name: s.responses(), Partitions: 1, Replication: 1}, {Name: s.cutTopic(), Partitions: 1, Replication: 1}}
	specs = append(specs, kafka.TopicSpec{Name: s.slots(), Partitions: int(s.Slots), Replication: 1})
	specs = append(specs, kafka.TopicSpec{Name: s.journals(), Partitions: journalPartitions, Replication: 1})
	for _, d := range definitions() {
		c := d.Name
		for _, kind := range []string{"process", "state", "storage"} {
			specs = append(specs, kafka.TopicSpec{Name: s.topic(c, kind), Partitions: int(s.Partitions), Replication: 1})
		}
		specs = append(specs, kafka.TopicSpec{Name: s.topic(c, "error"), Partitions: 1, Replication: 1})
	}
	_, err = admin.EnsureTopics(ctx, specs)
	return err
}
