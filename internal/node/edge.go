package node

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/registry"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// lateRunner is the runner that services are made with, before the client
// behind it exists.
type lateRunner struct {
	client atomic.Pointer[txn.Client]
}

// Run implements txn.Runner.
func (r *lateRunner) Run(ctx context.Context, b *txn.Builder) (*txn.Result, error) {
	c := r.client.Load()
	if c == nil {
		return nil, errStarting()
	}
	return c.Run(ctx, b)
}

// RunFor runs a transaction whose end is not waited for longer than wait.
func (r *lateRunner) RunFor(ctx context.Context, b *txn.Builder, wait time.Duration) (*txn.Result, txn.ID, error) {
	c := r.client.Load()
	if c == nil {
		return nil, txn.ID{}, errStarting()
	}
	return c.RunFor(ctx, b, wait)
}

func (n *Node) newEdge() (*edge.Server, error) {
	e := n.cfg.Platform.GetEdge()
	n.push = newPush(n.cfg, &n.runner)
	database := &fresh{node: n}
	if primary := n.cfg.Platform.Primary(); primary != nil {
		database.target = n.targets[primary.GetName()]
	}
	return edge.New(n.secured(edge.Config{
		HTTPAddr: e.GetHttp(), GRPCAddr: e.GetGrpc(),
		MaxRequestBytes: int(registry.Size(e.GetMaxRequestBytes())), MaxInFlight: int(e.GetMaxInFlight()),
		DefaultTimeout: registry.Duration(e.GetDefaultTimeout()), AllowedOrigins: e.GetAllowedOrigins(), TrustedProxies: e.GetTrustedProxies(),
		AccessLog: e.GetAccessLog(), Keepalive: keepalive(e.GetKeepalive()), Clock: n.cfg.Now,
		Logger:         n.cfg.Logger,
		TracerProvider: n.cfg.TracerProvider, MeterProvider: n.cfg.MeterProvider,
	}), slices.Concat(n.cfg.Application.Services(edge.Runner{Runner: serviceRunner{&n.runner, database}}), n.adminServices(), []edge.Service{
		n.newReads(database).service(), clusterService{node: n}.service(), n.push.Service(),
	})...)
}

func keepalive(k *platformv1.Keepalive) edge.KeepaliveConfig {
	return edge.KeepaliveConfig{
		HTTPIdle: registry.Duration(k.GetHttpIdle()), PingInterval: registry.Duration(k.GetPing()), PingTimeout: registry.Duration(k.GetPingTimeout()),
		MinPing: registry.Duration(k.GetMinPing()), MaxAge: registry.Duration(k.GetMaxAge()),
	}
}

// runEdge serves until ctx ends and what was accepted is finished. The client
// and the reader of its answers live as long as core.
func (n *Node) runEdge(ctx, core context.Context, router *registry.Router, parts *sync.WaitGroup) error {
	slot := int32(n.presence.edge % uint64(router.Config().GetEdgeSlots())) //nolint:gosec // below the number of slots
	direct := &submits{node: n}
	producer, err := kafka.NewPacker(n.cfg.log(), direct.take)
	if err != nil {
		return fmt.Errorf("edge: %w", err)
	}
	defer producer.Close()
	memory := newRepeats(n.results, func() { n.counts.resultCacheHits.Add(1) })
	if n.cfg.Store.Dir != "" {
		label, err := n.label(ctx, router.Names())
		if err != nil {
			return fmt.Errorf("edge: %w", err)
		}
		memory.of(label)
	}
	g := &gate{Router: router, presence: n.presence, limit: int(n.cfg.Platform.GetEdge().GetMaxInFlight())}
	client, err := txn.NewClient(txn.ClientConfig{
		Router: g, Sender: producer, ReplyPartition: slot, EdgeID: n.presence.edge,
		MaxPerInstance: int(n.cfg.Platform.GetEdge().GetMaxInFlight()) / 4,
		DefaultTimeout: registry.Duration(n.cfg.Platform.GetEdge().GetDefaultTimeout()), Logger: n.cfg.Logger, Now: n.cfg.Now,
		Submitted: n.results.submitted, Memory: memory, Answered: func(r *rkcyv1.Response) {
			n.results.answered(r)
			memory.took(r)
		},
	})
	if err != nil {
		return err
	}
	defer client.Close()
	direct.client = client
	g.inFlight = client.InFlight

	n.server.SetServing(false)
	following := make(chan struct{})
	answers := answers{
		node: n, client: client, started: sync.OnceFunc(func() { close(following) }),
		at: kafka.TopicPartition{Topic: router.Names().ResponseTopic(), Partition: slot},
	}
	parts.Go(func() { supervise(core, n.cfg.Logger, "answers", answers.follow) })

	serving, stop := context.WithCancel(ctx)
	defer stop()
	served := make(chan error, 1)
	go func() { served <- n.server.Run(serving) }()
	select {
	case <-both(ctx, following, n.presence.announced):
		if ctx.Err() == nil {
			n.runner.client.Store(client)
			n.startAdmin(router)
			stopPush, err := n.startPush(router)
			if err != nil {
				stop()
				return errors.Join(err, <-served)
			}
			defer stopPush()
			parts.Go(func() { supervise(serving, n.cfg.Logger, "schedules", n.serveSchedules) })
			parts.Go(func() { n.serveSources(serving, router) })
		}
	case <-ctx.Done():
	case <-n.presence.out:
	case err := <-served:
		return err
	}
	parts.Go(func() { n.becomeReady(serving) })
	select {
	case err = <-served:
	case <-n.presence.out:
		stop()
		return errors.Join(n.presence.reason(), <-served)
	}
	if err != nil {
		return err
	}
	if ctx.Err() == nil {
		return errors.New("the edge stopped by itself")
	}
	return nil
}

// both returns a channel that is closed once two others are, or ctx has ended.
func both(ctx context.Context, one, two <-chan struct{}) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		for _, c := range []<-chan struct{}{one, two} {
			select {
			case <-c:
			case <-ctx.Done():
				return
			}
		}
	}()
	return done
}

// newEdgeID tells the answers to one edge from those to others.
func newEdgeID() uint64 {
	var seed [8]byte
	_, _ = rand.Read(seed[:]) // never fails, as documented
	return binary.BigEndian.Uint64(seed[:])
}

// answers follows the edge's partition of the response topic. After a failure
// it goes on where it was.
type answers struct {
	node    *Node
	client  *txn.Client
	at      kafka.TopicPartition
	known   bool
	next    int64
	started func()
}

func (a *answers) follow(ctx context.Context) error {
	if !a.known {
		admin, err := kafka.NewAdmin(a.node.cfg.log())
		if err != nil {
			return err
		}
		ends, err := admin.EndOffsets(ctx, []kafka.TopicPartition{a.at})
		admin.Close()
		if err != nil {
			return err
		}
		a.known, a.next = true, ends[a.at]
	}
	reader, err := kafka.NewReader(a.node.cfg.log())
	if err != nil {
		return err
	}
	defer reader.Close()
	return reader.Follow(ctx, a.at, a.next, a.started, func(r kafka.Record) {
		a.next = r.Next()
		if err := a.client.Deliver(r.Value); err != nil {
			a.node.cfg.Logger.Warn("a record of the response topic was skipped", "topic", r.Topic, "partition", r.Partition, "offset", r.Offset, "error", err)
		}
	})
}
