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
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/erasure"
	"github.com/rocketcycle/rocketcycle/internal/storage/recovery"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/internal/telemetry/monitor"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// storageRole holds the readers of storage topics: the storage workers and the change handlers.
type storageRole struct {
	mu      sync.Mutex
	readers []*storageReader
}

type storageReader struct {
	concern string
	// name is the name of the storage target or change handler.
	name  string
	group string
	// status reports on the reader that runs now. It is nil until the first one starts.
	status atomic.Pointer[func() writer.Status]
}

// StorageStatus returns the status of each storage worker and change handler of the node.
func (n *Node) StorageStatus() []monitor.ReaderStatus {
	n.storage.mu.Lock()
	defer n.storage.mu.Unlock()
	out := make([]monitor.ReaderStatus, len(n.storage.readers))
	for i, r := range n.storage.readers {
		out[i].Concern, out[i].Target, out[i].Group = r.concern, r.name, r.group
		if status := r.status.Load(); status != nil {
			out[i].Status = (*status)()
		}
	}
	return out
}

// startStorage starts the components of the storage role.
func (n *Node) startStorage(ctx context.Context, router *topology.Router, c *components) {
	var readers []*storageReader
	for _, t := range n.cfg.writtenTargets() {
		var own []*storageReader
		for _, k := range n.cfg.Application.AllConcerns() {
			own = append(own, &storageReader{concern: k.Name, name: t.GetName(), group: router.Names().TargetGroup(t.GetName())})
		}
		readers = append(readers, own...)
		c.supervise(ctx, "storage in "+t.GetName(), func(ctx context.Context) error {
			return generation.UnlessPaused(ctx, n.member, t.GetName(), func(ctx context.Context) error {
				return n.runWriter(ctx, t.GetName(), own)
			})
		})
		c.Go(func() {
			erasure.Expire(ctx, n.targets[t.GetName()], n.cfg.history(), n.published,
				func() bool { return n.member.TargetPaused(t.GetName()) }, n.cfg.Logger.With("target", t.GetName()))
		})
		c.Go(func() { recovery.Keep(ctx, n.cfg.log(), n.member.State, t.GetName(), n.targets[t.GetName()]) })
	}
	for _, h := range n.cfg.Application.changeHandlers() {
		if concern := n.cfg.Application.concernOf(h); slices.Contains(n.cfg.concernNames(), concern) {
			r := &storageReader{concern: concern, name: h.Name, group: router.Names().HandlerGroup(concern, h.Name)}
			readers = append(readers, r)
			f := &generation.Follower{
				Log: n.cfg.log(), Versions: n.versions, Pauses: n.member, State: n.member.State, Concern: concern, Name: h.Name,
				Read: func(ctx context.Context, topic string) error { return n.runChangeHandler(ctx, h, topic, r) },
			}
			c.supervise(ctx, "change handler "+h.Name+" of "+concern, f.Run)
		}
	}
	n.storage.mu.Lock()
	n.storage.readers = readers
	n.storage.mu.Unlock()

	if !n.cfg.writes(n.cfg.Platform.Primary()) {
		return
	}
	n.startJobs(ctx, router, c)
}

// runWriter runs the storage worker of a target. Each element of readers reports the worker's status for
// one Concern.
func (n *Node) runWriter(ctx context.Context, target string, readers []*storageReader) error {
	w, err := writer.New(writer.Config{
		Indexes: func() []*rkcyv1.IndexState { return n.member.State().Indexes() },
		Stream:  n.cfg.log(), Published: n.published, Target: n.targets[target], TargetName: target, SessionTimeout: n.cfg.SessionTimeout,
		Logger: n.cfg.Logger.With("target", target), TracerProvider: n.cfg.TracerProvider, MeterProvider: n.cfg.MeterProvider,
	})
	if err != nil {
		return err
	}
	for _, r := range readers {
		r.status.Store(new(func() writer.Status { return w.Status(r.concern) }))
	}
	return w.Run(ctx)
}

// runChangeHandler runs a change handler on one generation of a storage topic, and reports its status
// through r.
func (n *Node) runChangeHandler(ctx context.Context, h ChangeHandler, topic string, r *storageReader) error {
	c, err := topology.ConcernOf(n.published(), r.concern)
	if err != nil {
		return err
	}
	cfg := n.changeHandlerConfig(c, h.Name, topic)
	if h.Name == eventsHandler {
		p := changehandler.NewPublisher(cfg, n.cfg.eventEncoder(r.concern).Encode)
		r.status.Store(new(asWriterStatus(p.Status)))
		return p.Run(ctx)
	}
	cfg.Do, cfg.Skip = h.Do, func(id string) bool { return n.member.State().Skips(h.Name, id) }
	w := changehandler.New(cfg)
	r.status.Store(new(asWriterStatus(w.Status)))
	return w.Run(ctx)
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
	group := names.HandlerGroup(c.GetName(), name)
	return changehandler.Config{
		Log: n.cfg.log(), Concern: c.GetName(), Group: group, Topic: topic, Partitions: topology.PartitionsOf(c, topic),
		Primary: names.TargetGroup(n.cfg.Platform.Primary().GetName()),
		Guard: &registry.OffsetGuard{
			Log: n.cfg.log(), Names: names, State: n.member.State, Reader: &rkcyv1.PauseScope{Target: name}, Group: group,
		},
		Since: time.UnixMilli(published.GetSinceMs()), All: published.GetAll(),
		SessionTimeout: n.cfg.SessionTimeout, Logger: n.cfg.Logger.With("change_handler", name),
	}
}

func (c Config) eventEncoder(concern string) changehandler.Encoder {
	p, events := c.Platform, c.Platform.GetEvents()
	e := changehandler.Encoder{
		Source: "/" + p.GetName() + "/" + p.GetEnvironment() + "/" + concern, Protobuf: events.GetFormat() == "protobuf",
	}
	if address := events.GetSchemaRegistry(); address != "" {
		e.Registry = &changehandler.Registry{URL: address}
	}
	return e
}

// storageClient returns the client through which jobs and index builds submit transactions. On a node with the
// edge role, this is the edge's client. Otherwise storageClient opens a session that lasts until ctx
// is done.
func (n *Node) storageClient(ctx context.Context, router *topology.Router, c *components) (*txnclient.Client, error) {
	if n.cfg.Roles.Edge {
		return n.runner.Client()
	}
	session, err := submit.Open(n.sessionConfig(router))
	if err != nil {
		return nil, err
	}
	c.Go(func() {
		defer session.Close()
		supervise.Run(ctx, n.cfg.Logger, "responses", session.Run)
	})
	if !await(ctx, session.Ready()) {
		return nil, ctx.Err()
	}
	return session.Client(), nil
}
