package node

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/generation"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/submit"
	"github.com/rocketcycle/rocketcycle/internal/flows/changehandler"
	"github.com/rocketcycle/rocketcycle/internal/flows/inbox"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/internal/telemetry/monitor"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// storageRole holds the readers of storage topics: the storage workers and the change handlers.
type storageRole struct {
	// recheckInterval overrides generation.Follower.RecheckInterval in tests.
	recheckInterval time.Duration

	mu      sync.Mutex
	readers []*storageReader
}

type storageReader struct {
	concern string
	// name is the name of the storage target or change handler.
	name string
	// status reports on the reader of the current generation. It is nil until the first one starts.
	status atomic.Pointer[func() writer.Status]
}

// An openFunc creates the reader of one generation of a storage topic.
type openFunc func(topic string, generation uint32) (run func(context.Context) error, status func() writer.Status, err error)

// StorageStatus returns the status of each storage worker and change handler of the node.
func (n *Node) StorageStatus() []monitor.ReaderStatus {
	n.storage.mu.Lock()
	defer n.storage.mu.Unlock()
	out := make([]monitor.ReaderStatus, len(n.storage.readers))
	for i, r := range n.storage.readers {
		out[i].Concern, out[i].Target = r.concern, r.name
		if status := r.status.Load(); status != nil {
			out[i].Status = (*status)()
		}
	}
	return out
}

// startStorage starts the components of the storage role.
func (n *Node) startStorage(ctx context.Context, router *topology.Router, c *components) {
	var readers []*storageReader
	start := func(concern, name string, db generation.AppliedOffsets, open openFunc) {
		r := &storageReader{concern: concern, name: name}
		readers = append(readers, r)
		f := &generation.Follower{
			Log: n.cfg.log(), Versions: n.versions, Pauses: n.member, State: n.member.State,
			Concern: concern, Name: name, Database: db, RecheckInterval: n.storage.recheckInterval,
			Read: func(ctx context.Context, topic string, generation uint32) error {
				run, status, err := open(topic, generation)
				if err != nil {
					return err
				}
				r.status.Store(&status)
				return run(ctx)
			},
		}
		c.supervise(ctx, "storage of "+concern+" in "+name, f.Run)
	}
	concerns := n.cfg.concernNames()
	for _, t := range n.cfg.writtenTargets() {
		for _, concern := range concerns {
			start(concern, t.GetName(), appliedOffsets(n.targets[t.GetName()]), n.openWriter(router.Names(), concern, t.GetName()))
		}
	}
	for _, h := range n.cfg.Application.changeHandlers() {
		if concern := n.cfg.Application.concernOf(h); slices.Contains(concerns, concern) {
			start(concern, h.Name, nil, n.openChangeHandler(concern, h))
		}
	}
	n.storage.mu.Lock()
	n.storage.readers = readers
	n.storage.mu.Unlock()

	if !n.cfg.writes(n.cfg.Platform.Primary()) {
		return
	}
	if table := n.history(); table != nil && n.cfg.history() > 0 {
		c.supervise(ctx, "history", n.newRecorder(router.Names(), table).Run)
	}
	c.Go(func() { n.serveInbox(ctx, router, c) })
}

func (n *Node) openWriter(names topology.Names, concern, target string) openFunc {
	return func(topic string, generation uint32) (func(context.Context) error, func() writer.Status, error) {
		w, err := writer.New(writer.Config{
			Stream: n.cfg.log(), Group: names.StorageGroup(concern, target), Concern: concern, Topic: topic, Generation: generation,
			Target: n.targets[target], TargetName: target, SessionTimeout: n.cfg.SessionTimeout,
			Logger: n.cfg.Logger.With("target", target), TracerProvider: n.cfg.TracerProvider, MeterProvider: n.cfg.MeterProvider,
		})
		if err != nil {
			return nil, nil, err
		}
		return w.Run, w.Status, nil
	}
}

func (n *Node) openChangeHandler(concern string, h ChangeHandler) openFunc {
	return func(topic string, _ uint32) (func(context.Context) error, func() writer.Status, error) {
		c, err := topology.ConcernOf(n.versions.Version().GetConfig(), concern)
		if err != nil {
			return nil, nil, err
		}
		cfg := n.changeHandlerConfig(c, h.Name, topic)
		if h.Name == eventsHandler {
			p := changehandler.NewPublisher(cfg, n.cfg.eventEncoder(concern).Encode)
			return p.Run, asWriterStatus(p.Status), nil
		}
		cfg.Do, cfg.Skip = h.Do, func(id string) bool { return n.member.State().Skips(h.Name, id) }
		w := changehandler.New(cfg)
		return w.Run, asWriterStatus(w.Status), nil
	}
}

// asWriterStatus reports the status of a change handler in the form of a storage worker's.
func asWriterStatus(status func() (uint64, string, time.Time)) func() writer.Status {
	return func() (s writer.Status) {
		s.Changes, s.Failing, s.Oldest = status()
		s.Stopped = s.Failing
		return s
	}
}

// changeHandlerConfig configures a published change handler of c for one storage topic.
func (n *Node) changeHandlerConfig(c *rkcyv1.ConcernConfig, name, topic string) changehandler.Config {
	names, published := n.cfg.Platform.Names(), topology.ChangeHandlerOf(c, name)
	group := names.StorageGroup(c.GetName(), name)
	return changehandler.Config{
		Log: n.cfg.log(), Concern: c.GetName(), Group: group, Topic: topic,
		Primary: names.StorageGroup(c.GetName(), n.cfg.Platform.Primary().GetName()),
		Guard:   &registry.OffsetGuard{Log: n.cfg.log(), Names: names, State: n.member.State, Reader: &rkcyv1.PauseScope{Target: name}, Group: group},
		Since:   time.UnixMilli(published.GetSinceMs()), All: published.GetAll(),
		SessionTimeout: n.cfg.SessionTimeout, Logger: n.cfg.Logger.With("change_handler", name),
	}
}

func (c Config) eventEncoder(concern string) changehandler.Encoder {
	p, events := c.Platform, c.Platform.GetEvents()
	e := changehandler.Encoder{Source: "/" + p.GetName() + "/" + p.GetEnvironment() + "/" + concern, Protobuf: events.GetFormat() == "protobuf"}
	if address := events.GetSchemaRegistry(); address != "" {
		e.Registry = &changehandler.Registry{URL: address}
	}
	return e
}

// appliedOffsets adapts a storage target for package generation.
func appliedOffsets(t storage.Target) generation.AppliedOffsets {
	return func(ctx context.Context, concern string, generation uint32, n int32) (next []int64, err error) {
		var partitions []storage.Partition
		for i := range n {
			partitions = append(partitions, storage.Partition{Concern: concern, Generation: generation, Partition: i})
		}
		applied, err := t.AppliedOffsets(ctx, partitions)
		for _, p := range partitions {
			next = append(next, applied[p].Next)
		}
		return next, err
	}
}

// serveInbox serves the inbox of the primary database until ctx is done.
func (n *Node) serveInbox(ctx context.Context, router *topology.Router, c *components) {
	if !await(ctx, n.member.Announced()) { // wait for the announcement, since pauses are unknown before it
		return
	}
	primary := n.cfg.Platform.Primary().GetName()
	cfg := inbox.Config{
		Table: n.targets[primary], Logger: n.cfg.Logger,
		Connect:           func(ctx context.Context) (inbox.Client, error) { return n.inboxClient(ctx, router, c) },
		Paused:            func() bool { return n.member.TargetPaused(primary) },
		IdempotencyWindow: func() time.Duration { return topology.IdempotencyWindow(router.Config()) },
	}
	for _, k := range n.cfg.Application.Concerns {
		cfg.Concerns = append(cfg.Concerns, k.Definition)
	}
	inbox.Run(ctx, cfg)
}

// inboxClient returns the client through which the inbox submits transactions. On a node with the
// edge role, this is the edge's client. Otherwise inboxClient opens a session that lasts until ctx
// is done.
func (n *Node) inboxClient(ctx context.Context, router *topology.Router, c *components) (*txnclient.Client, error) {
	if n.cfg.Roles.Edge {
		return n.runner.Client()
	}
	session, err := submit.Open(n.sessionConfig(router))
	if err != nil {
		return nil, err
	}
	c.Go(func() {
		defer session.Close()
		supervise.Run(ctx, n.cfg.Logger, "inbox responses", session.Run)
	})
	if !await(ctx, session.Ready()) {
		return nil, ctx.Err()
	}
	return session.Client(), nil
}
