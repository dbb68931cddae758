package node

import (
	"context"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/flows/jobrun"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/query"
)

// ValidJobs returns the jobs of a valid application.
func (a Application) ValidJobs() []*jobrun.Job {
	jobs, _ := jobrun.Bind(a.Jobs, a.Concerns) // Validate reports the error
	return jobs
}

// startJobs starts a driver for each job. They share a client, which is opened when a job first runs.
func (s *storageRole) startJobs(ctx context.Context, router *topology.Router, c *components) {
	var mu sync.Mutex
	var client *txnclient.Client
	connect := func() (_ *txnclient.Client, err error) {
		mu.Lock()
		defer mu.Unlock()
		if client == nil {
			client, err = s.storageClient(ctx, router, c)
		}
		return client, err
	}
	primary := s.targets[s.cfg.Platform.Primary().GetName()]
	database := &query.Database{Target: primary, Client: connect, Published: s.currentConfig}
	for _, j := range s.cfg.Application.ValidJobs() {
		d := &jobrun.Driver{Job: j, Database: database}
		c.Go(func() { d.Serve(ctx, primary.Load, connect, s.cfg.Logger) })
	}
}
