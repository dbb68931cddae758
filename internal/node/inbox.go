package node

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/submit"
	"github.com/rocketcycle/rocketcycle/internal/flows/inbox"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnclient"
)

// serveInbox serves the inbox of the primary database until ctx is done.
func (n *Node) serveInbox(ctx context.Context, router *topology.Router, c *components) {
	if !await(ctx, n.presence.announced) { // pauses are unknown until then
		return
	}
	primary := n.cfg.Platform.Primary().GetName()
	cfg := inbox.Config{
		Table: n.targets[primary], Logger: n.cfg.Logger,
		Connect:           func(ctx context.Context) (inbox.Client, error) { return n.inboxClient(ctx, router, c) },
		Paused:            func() bool { return n.presence.targetPaused(primary) },
		IdempotencyWindow: func() time.Duration { return topology.IdempotencyWindow(router.Config()) },
	}
	for _, k := range n.cfg.Application.Concerns {
		cfg.Concerns = append(cfg.Concerns, k.Definition)
	}
	inbox.Run(ctx, cfg)
}

// inboxClient returns the client of the edge. On a node without that role, it opens a session that
// lasts until ctx is done.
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
