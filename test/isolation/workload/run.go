package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// Config configures a run.
type Config struct {
	Stream kafka.Config
	// Prefix is a unique prefix for all topic names.
	Prefix string
	// Seed determines the clients' requests. The outcome also depends on timing.
	Seed uint64
	// Mix selects the transactions.
	Mix Mix
	// Duration is the minimum duration of the load, and Least is the minimum number of successful
	// operations. On a slow machine, the load runs for up to six times Duration, until that many
	// operations have succeeded and each kind of fault has occurred.
	Duration time.Duration
	Least    int
	// These fields set the number of clients (default 10), hot keys per Concern (default 3),
	// partitions per topic (default 4), processors in this process (default 2), and workers per
	// processor (default 2).
	Clients, Keys, Partitions, Processors, Workers int
	// Child is the path of a program that calls [Child]. If it is set, the program runs an
	// additional processor and is killed periodically.
	Child string
	// Disturb is the interval between faults, each of which replaces a processor or kills a
	// process. Zero disables faults.
	Disturb time.Duration
	// Session is the processors' session timeout. The default is 1 s.
	Session time.Duration
	// Slots is the number of active processors. The default is one slot per partition.
	Slots int
	// LogRouting selects "routing: log". Run then fails if a change lacks its visit in the process topics.
	LogRouting bool
	// LeasedReads adds a client that reads from the caches of the processors in this process.
	LeasedReads bool
	// SharedReads adds clients that all make the same read, and so share runs.
	SharedReads bool
	// Now is the clock of the processors in this process. The default is time.Now.
	Now func() time.Time
}

func (c Config) withDefaults() Config {
	for _, d := range []struct {
		of    *int
		value int
	}{{&c.Clients, 10}, {&c.Keys, 3}, {&c.Partitions, 4}, {&c.Processors, 2}, {&c.Workers, 2}} {
		if *d.of == 0 {
			*d.of = d.value
		}
	}
	if c.Session == 0 {
		c.Session = time.Second
	}
	return c
}

// Stats counts the events of a run.
type Stats struct {
	// Kills counts killed processes, and Moves counts replaced processors.
	Kills, Moves int
	// Leased counts the direct reads in the history.
	Leased int
	// SharedReads counts the reads of Config.SharedReads in the history, and SharedRuns the runs that have served several.
	SharedReads, SharedRuns int
	// Engine sums the counters of the processors in this process.
	Engine engine.Stats
}

// longest returns the maximum duration of the load.
func (c Config) longest() time.Duration { return max(6*c.Duration, 90*time.Second) }

// enough blocks until the load may stop: c.Duration has passed, at least c.Least operations have succeeded, and
// the "disturbed" channel is closed, which signals that each kind of fault has occurred. It returns early if ctx
// is done.
func (c Config) enough(ctx context.Context, r *isolation.Recorder, disturbed <-chan struct{}) {
	for wait := c.Duration; ; wait = c.Duration / 10 {
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait):
		}
		if r.Succeeded() >= c.Least {
			select {
			case <-disturbed:
			case <-ctx.Done():
			}
			return
		}
	}
}

// grace is the time allowed for setup and the final reads.
const grace = 45 * time.Second

// Run runs the workload and returns its history. After the last fault, it reads every instance. If
// it fails, it still returns the history recorded so far.
func Run(ctx context.Context, cfg Config) (h isolation.History, stats Stats, err error) {
	cfg = cfg.withDefaults()
	ctx, cancel := context.WithTimeout(ctx, cfg.longest()+grace)
	defer cancel()
	s := site{
		Bootstrap: cfg.Stream.Bootstrap, Prefix: cfg.Prefix, Partitions: int32(cfg.Partitions), Workers: cfg.Workers,
		Session: cfg.Session, Slots: int32(cmp.Or(cfg.Slots, cfg.Partitions)), LogRouting: cfg.LogRouting,
	}
	if err := s.topics(ctx, cfg.Stream); err != nil {
		return nil, stats, fmt.Errorf("workload: %w", err)
	}
	late := &lateResponses{}
	txns, stop, err := connect(ctx, cfg, s, late)
	if err != nil {
		return nil, stats, fmt.Errorf("workload: %w", err)
	}
	defer stop()
	cl := &cluster{cfg: cfg, site: s, stats: &stats, disturbed: make(chan struct{})}
	defer func() { err = errors.Join(err, cl.stop()) }()
	if err := cl.start(); err != nil {
		return nil, stats, fmt.Errorf("workload: %w", err)
	}
	keys, err := newKeys(ctx, txns, cfg.Keys)
	if err != nil {
		return nil, stats, fmt.Errorf("workload: %w", err)
	}

	recorder := isolation.NewRecorder()
	load, end := context.WithTimeout(ctx, cfg.longest())
	defer end()
	g, base := errgroup.WithContext(ctx)
	go func() { cfg.enough(load, recorder, cl.disturbed); end() }()
	for i := range cfg.Clients {
		c := &client{
			id: i, mix: cfg.Mix, rng: rand.New(rand.NewPCG(cfg.Seed, uint64(i))), //nolint:gosec // a fixed seed makes the run reproducible
			keys: keys, txns: txns, recorder: recorder,
		}
		g.Go(func() error {
			load, stop := context.WithCancel(load)
			defer stop()
			defer context.AfterFunc(base, stop)()
			return c.run(load, base)
		})
	}
	if cfg.LeasedReads {
		//nolint:gosec // a fixed seed makes the run reproducible
		c := &client{id: -1, rng: rand.New(rand.NewPCG(cfg.Seed, 1<<33)), keys: keys, recorder: recorder}
		g.Go(func() (err error) {
			stats.Leased, err = c.readLeased(load, cl)
			return err
		})
	}
	var sharedReads atomic.Int64
	for i := 0; cfg.SharedReads && i < sharedReaders; i++ {
		//nolint:gosec // a fixed seed makes the run reproducible
		c := &client{id: -2 - i, rng: rand.New(rand.NewPCG(cfg.Seed, 1<<34+uint64(i))), keys: keys, txns: txns, recorder: recorder}
		g.Go(func() error { return c.readShared(load, &sharedReads) })
	}
	//nolint:gosec // a fixed seed makes the run reproducible
	g.Go(func() error { return cl.disturb(load, rand.New(rand.NewPCG(cfg.Seed, 1<<32)), recorder) })
	if err = g.Wait(); err == nil {
		err = readAll(ctx, cfg, keys, txns, recorder)
	}
	stats.SharedReads, stats.SharedRuns = int(sharedReads.Load()), int(late.count.Load())
	for _, c := range concerns {
		if err == nil && cfg.LogRouting {
			err = audit.CheckVisited(ctx, cfg.Stream, s.topic(c, "process"), s.topic(c, "storage"), s.Partitions)
		}
	}
	if err != nil {
		err = fmt.Errorf("workload: %w", err)
	}
	return dropUnseenWrites(recorder.History(), keys.conditional), stats, err
}

// readAll reads the final value of every instance.
func readAll(ctx context.Context, cfg Config, keys *keys, txns *txnsubmit.Client, recorder *isolation.Recorder) error {
	var g errgroup.Group
	g.SetLimit(8)
	for i, o := range keys.objects() {
		c := &client{id: cfg.Clients + i, keys: keys, txns: txns, recorder: recorder}
		g.Go(func() error {
			for {
				steps, err := c.interpret(ctx, program{Instructions: []instruction{{Candidates: []isolation.Object{o}}}})
				if err != nil || steps != nil {
					return err
				}
				if ctx.Err() != nil {
					return fmt.Errorf("%v could not be read at the end: %w", o, ctx.Err())
				}
			}
		})
	}
	return g.Wait()
}

// connect returns a transaction client and a function that closes it.
func connect(ctx context.Context, cfg Config, s site, late *lateResponses) (*txnsubmit.Client, func(), error) {
	log, err := kafka.NewProducer(cfg.Stream)
	if err != nil {
		return nil, nil, err
	}
	producer := txnsubmit.NewAggregator(log, nil)
	client, err := txnsubmit.New(txnsubmit.Config{
		Router: s, Queue: producer, EdgeID: cfg.Seed + 1, DefaultTimeout: txnTimeout, ShareReads: cfg.SharedReads,
	})
	if err != nil {
		producer.Close()
		return nil, nil, err
	}
	reader, err := kafka.NewReader(cfg.Stream)
	if err != nil {
		producer.Close()
		return nil, nil, err
	}
	follow, cancel := context.WithCancel(context.WithoutCancel(ctx))
	started, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		// Retry in a loop, because a new topic may have no leader yet.
		next, once := int64(0), sync.OnceFunc(func() { close(started) })
		for follow.Err() == nil {
			err := reader.Follow(follow, logrecord.TopicPartition{Topic: s.responses()}, next, once, func(r logrecord.Record) {
				next = r.Next()
				late.pass(r.Value, func() {
					if err := client.Deliver(r.Value); err != nil {
						cfg.Stream.Logger.Error("workload", "error", err)
					}
				})
			})
			if err != nil {
				cfg.Stream.Logger.Info("workload: reading responses failed; retrying", "error", err)
				pause, stop := context.WithTimeout(follow, 100*time.Millisecond)
				<-pause.Done()
				stop()
			}
		}
	}()
	stop := func() {
		client.Close()
		cancel()
		<-ended
		late.pending.Wait()
		reader.Close()
		producer.Close()
	}
	select {
	case <-started:
		return client, stop, nil
	case <-ctx.Done():
		stop()
		return nil, nil, ctx.Err()
	}
}
