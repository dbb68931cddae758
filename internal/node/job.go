package node

import (
	"context"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/flows/jobrun"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/query"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ValidJobs returns the jobs of a valid application.
func (a Application) ValidJobs() []*jobrun.Job {
	jobs, _ := jobrun.Bind(a.Jobs, a.Concerns) // Validate reports the error
	return jobs
}

// currentConfig implements query.Database.Published.
func (n *Node) currentConfig() (*rkcyv1.PlatformConfig, <-chan struct{}) {
	v, changed := n.versions.Current()
	return v.GetConfig(), changed
}

// startJobs starts a driver for each job. They share a client, which is opened when a job first runs.
func (n *Node) startJobs(ctx context.Context, router *topology.Router, c *components) {
	var mu sync.Mutex
	var client *txnclient.Client
	connect := func() (_ *txnclient.Client, err error) {
		mu.Lock()
		defer mu.Unlock()
		if client == nil {
			client, err = n.storageClient(ctx, router, c)
		}
		return client, err
	}
	primary := n.targets[n.cfg.Platform.Primary().GetName()]
	database := &query.Database{Target: primary, Client: connect, Published: n.currentConfig}
	for _, j := range n.cfg.Application.ValidJobs() {
		d := &jobrun.Driver{Job: j, Database: database}
		c.Go(func() { d.Serve(ctx, primary.Load, connect, n.cfg.Logger) })
	}
}
