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
	"github.com/rocketcycle/rocketcycle/internal/flows/jobrun"
	"github.com/rocketcycle/rocketcycle/internal/ops/monitor"
	"github.com/rocketcycle/rocketcycle/internal/storage/erasure"
	"github.com/rocketcycle/rocketcycle/internal/storage/recovery"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// storageRole holds the readers of storage topics: the storage workers and the change handlers.
type storageRole struct {
	*process
	// edgeClient returns the client of the node's edge. It is nil without that role.
	edgeClient func() (*txnsubmit.Client, error)

	mu      sync.Mutex
	readers []*storageReader
	drivers []*jobrun.Driver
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

// start starts the components of the storage role.
func (s *storageRole) start(ctx context.Context, router *topology.Router, c *components) {
	var readers []*storageReader
	for _, t := range s.cfg.writtenTargets() {
		var own []*storageReader
		for _, k := range s.cfg.Application.AllConcerns() {
			own = append(own, &storageReader{concern: k.Name, name: t.GetName(), group: router.Names().TargetGroup(t.GetName())})
		}
		readers = append(readers, own...)
		c.supervise(ctx, "storage in "+t.GetName(), func(ctx context.Context) error {
			return generation.UnlessPaused(ctx, s.member, t.GetName(), func(ctx context.Context) error {
				write := func(ctx context.Context) error { return s.runWriter(ctx, t.GetName(), own) }
				if t.GetName() != s.cfg.Platform.Primary().GetName() {
					return write(ctx)
				}
				return s.unlessCutOff(ctx, (*rkcyv1.Member).GetBuildsIndexes, write) // those members write to the primary too
			})
		})
		c.Go(func() {
			erasure.Expire(ctx, s.targets[t.GetName()], s.cfg.history(), s.published,
				func() bool { return s.member.TargetPaused(t.GetName()) }, s.cfg.Logger.With("target", t.GetName()))
		})
		c.Go(func() { recovery.Keep(ctx, s.cfg.log(), s.member.State, t.GetName(), s.targets[t.GetName()]) })
	}
	for _, h := range s.cfg.Application.changeHandlers() {
		if concern := s.cfg.Application.concernOf(h); slices.Contains(s.cfg.concernNames(), concern) {
			r := &storageReader{concern: concern, name: h.Name, group: router.Names().HandlerGroup(concern, h.Name)}
			readers = append(readers, r)
			f := &generation.Follower{
				Log: s.cfg.log(), Versions: s.versions, Pauses: s.member, State: s.member.State, Concern: concern, Name: h.Name,
				Read: func(ctx context.Context, topic string) error { return s.runChangeHandler(ctx, h, topic, r) },
			}
			c.supervise(ctx, "change handler "+h.Name+" of "+concern, f.Run)
		}
	}
	s.mu.Lock()
	s.readers = readers
	s.mu.Unlock()

	if !s.cfg.writes(s.cfg.Platform.Primary()) {
		return
	}
	s.startJobs(ctx, router, c)
}

// runWriter runs the storage worker of a target. Each element of readers reports the worker's status for
// one Concern.
func (s *storageRole) runWriter(ctx context.Context, target string, readers []*storageReader) error {
	w, err := writer.New(writer.Config{
		State: s.member.State, Process: s.id, SessionTimeout: s.cfg.SessionTimeout,
		Stream: s.cfg.workLog(), Published: s.published, Target: s.targets[target], TargetName: target,
		Logger: s.cfg.Logger.With("target", target), TracerProvider: s.cfg.TracerProvider, MeterProvider: s.cfg.MeterProvider,
		FlowControl: target == s.cfg.Platform.Primary().GetName() && s.cfg.Platform.GetStorage().GetFlowControl(),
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
func (s *storageRole) runChangeHandler(ctx context.Context, h platform.ChangeHandler, topic string, r *storageReader) error {
	c, err := topology.ConcernOf(s.published(), r.concern)
	if err != nil {
		return err
	}
	cfg := s.changeHandlerConfig(c, h.Name, topic)
	if h.Name == eventsHandler {
		p := changehandler.NewPublisher(cfg, s.cfg.eventEncoder(r.concern).Encode)
		r.status.Store(new(asWriterStatus(p.Status)))
		return p.Run(ctx)
	}
	cfg.Do, cfg.Skip = h.Do, func(id string) bool { return s.member.State().Skips(h.Name, id) }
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
func (p *process) changeHandlerConfig(c *rkcyv1.ConcernConfig, name, topic string) changehandler.Config {
	names, published := p.cfg.Platform.Names(), topology.ChangeHandlerOf(c, name)
	group := names.HandlerGroup(c.GetName(), name)
	return changehandler.Config{
		Log: p.cfg.log(), Concern: c.GetName(), Group: group, Topic: topic, Partitions: topology.PartitionsOf(c, topic),
		Primary: names.TargetGroup(p.cfg.Platform.Primary().GetName()),
		Guard: &registry.OffsetGuard{
			Log: p.cfg.log(), Names: names, State: p.member.State, Reader: &rkcyv1.PauseScope{Target: name}, Group: group,
		},
		Since: time.UnixMilli(published.GetSinceMs()), All: published.GetAll(),
		Process: p.id, SessionTimeout: p.cfg.SessionTimeout, Logger: p.cfg.Logger.With("change_handler", name),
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
func (s *storageRole) storageClient(ctx context.Context, router *topology.Router, c *components) (*txnsubmit.Client, error) {
	if s.edgeClient != nil {
		return s.edgeClient()
	}
	session, err := submit.Open(s.sessionConfig(router))
	if err != nil {
		return nil, err
	}
	c.Go(func() {
		defer session.Close()
		supervise.Run(ctx, s.cfg.Logger, "responses", session.Run)
	})
	if !await(ctx, session.Ready()) {
		return nil, ctx.Err()
	}
	return session.Client(), nil
}
