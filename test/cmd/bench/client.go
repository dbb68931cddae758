package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/core/txnsubmit"
	"github.com/rocketcycle/rocketcycle/internal/edge/submit"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// client submits transactions from this process, as an edge does. The example's services build
// them, and a txnsubmit.Client sends them and receives the responses.
type client struct {
	game     rpgv1.RpgServiceServer
	attempts atomic.Uint64
	txns     atomic.Uint64

	edge     uint64
	client   *txnsubmit.Client
	tunnel   *tunnel.Client // nil if all requests go through the log
	producer *txnsubmit.Aggregator
	reader   *kafka.Reader
	stop     context.CancelFunc
	wg       sync.WaitGroup
	fault    error // the reader's error; read only after wg.Wait

	mu     sync.Mutex
	nodes  []string // the nodes' tunnel addresses
	owners map[logrecord.TopicPartition]int
}

// ownerOf returns the address of the node that is assumed to own a partition. Pass wrong=true to
// report that the previous guess was wrong; ownerOf then moves on to the next node. (A real edge
// learns the owners by gossip instead of guessing.)
func (c *client) ownerOf(tp logrecord.TopicPartition, wrong bool) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if wrong {
		c.owners[tp]++
	}
	return c.nodes[c.owners[tp]%len(c.nodes)]
}

// meet prepares for an additional node. If the client uses the tunnel, meet picks a tunnel address
// for that node, adds it to c.nodes, and sets it in the returned configuration.
func (c *client) meet(cfg nodeConfig) (_ nodeConfig, err error) {
	if c.tunnel != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		cfg.Tunnel, err = freeAddr()
		c.nodes = append(c.nodes, cfg.Tunnel)
	}
	return cfg, err
}

func newClient(ctx context.Context, cfg nodeConfig, logger *slog.Logger) (*client, error) {
	p := cfg.platform()
	log := node.Stream(p, "bench", logger)
	version, err := registry.Current(ctx, log, p.Names())
	if err != nil {
		return nil, err
	}
	router := topology.NewRouter(version.GetConfig())
	var id [8]byte
	_, _ = rand.Read(id[:]) // never fails
	// The node's own edge may read the same response partition. That is harmless, because the edge
	// and this client ignore each other's responses.
	replies := logrecord.TopicPartition{Topic: p.Names().ResponseTopic(), Partition: 0}

	c := &client{edge: binary.BigEndian.Uint64(id[:]), owners: map[logrecord.TopicPartition]int{}}
	deliver := func(answer []byte) {
		if err := c.client.Deliver(answer); err != nil {
			logger.Error("response", "error", err)
		}
	}
	var owner txnsubmit.Owner
	if cfg.Tunnel != "" {
		c.nodes = []string{cfg.Tunnel}
		find := func(addr string) (string, bool) { return addr, true }
		c.tunnel, err = tunnel.NewClient(tunnel.Config{Name: platformName}, find)
		if err != nil {
			return nil, err
		}
		direct := &tunnel.Submitter{Client: c.tunnel, Edge: c.edge, Wait: time.Second, Deliver: deliver}
		owner = func(batches []txnstate.Requests, done func(int, error)) {
			for i, requests := range batches {
				r := requests.Record()
				tp := logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}
				direct.Submit(c.ownerOf(tp, false), []*edgev1.TunnelRecord{submit.ToTunnel(r)}, func(_ int, refused bool, err error) {
					if refused || err != nil {
						c.ownerOf(tp, true)
					}
					done(i, choose(refused, txnstate.ErrNotTaken, err))
				})
			}
		}
	}
	producer, err := kafka.NewProducer(log)
	if err != nil {
		return nil, err
	}
	c.producer = txnsubmit.NewAggregator(producer, owner)
	c.reader, err = kafka.NewReader(log)
	if err != nil {
		return nil, err
	}
	c.client, err = txnsubmit.New(txnsubmit.Config{
		Router: router, Queue: c.producer, ReplyPartition: replies.Partition, EdgeID: c.edge,
	})
	if err != nil {
		return nil, err
	}
	catcher := &serviceCatcher{}
	edge.Services()[0].Register(catcher, c)
	var ok bool
	c.game, ok = catcher.service.(rpgv1.RpgServiceServer)
	if !ok {
		return nil, fmt.Errorf("the example's first service has type %T, want an rpgv1.RpgServiceServer", catcher.service)
	}
	follow, stop := context.WithCancel(ctx)
	c.stop = stop
	started := make(chan struct{})
	ended := make(chan struct{})
	c.wg.Go(func() {
		defer close(ended)
		c.fault = c.reader.Follow(follow, replies, kafka.OffsetEnd, func() { close(started) },
			func(r logrecord.Record) { deliver(r.Value) })
	})
	select {
	case <-started:
		return c, nil
	case <-ended:
		return nil, errors.Join(errors.New("cannot read the responses"), c.fault)
	}
}

// freeAddr returns an unused loopback address.
func freeAddr() (string, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0") //nolint:noctx // Listen does not block
	if err != nil {
		return "", err
	}
	return l.Addr().String(), l.Close()
}

// Run implements txn.Runner.
func (c *client) Run(ctx context.Context, step txn.Step) (*txn.Result, error) {
	r, err := c.client.Run(ctx, step)
	if err == nil {
		c.attempts.Add(uint64(r.Attempts)) //nolint:gosec // the value is never negative
		c.txns.Add(1)
	}
	return r, err
}

func (c *client) close() error {
	c.client.Close()
	c.stop()
	c.wg.Wait()
	c.reader.Close()
	c.producer.Close()
	if c.tunnel != nil {
		c.tunnel.Close()
	}
	return c.fault
}

// serviceCatcher captures a registered gRPC service, so that it can be called without a server.
type serviceCatcher struct{ service any }

// RegisterService implements grpc.ServiceRegistrar.
func (s *serviceCatcher) RegisterService(_ *grpc.ServiceDesc, service any) { s.service = service }
