package node

import (
	"context"
	"sync"
	"time"

	"go.opentelemetry.io/otel/attribute"

	"github.com/rocketcycle/rocketcycle/internal/base/telemetry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/flows/jobrun"
	"github.com/rocketcycle/rocketcycle/internal/storage/query"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
)

// ValidJobs returns the jobs of a valid application.
func (a Application) ValidJobs() []*jobrun.Job {
	jobs, _ := jobrun.Bind(a.Jobs, a.Concerns) // Validate reports the error
	return jobs
}

// JobNames returns the names of the application's jobs.
func (a Application) JobNames() (names []string) {
	for _, j := range a.Jobs {
		names = append(names, j.Name)
	}
	return names
}

func (a Application) jobsByName() map[string]*jobrun.Job {
	jobs := map[string]*jobrun.Job{}
	for _, j := range a.ValidJobs() {
		jobs[j.Name] = j
	}
	return jobs
}

// startJobs starts a driver for each job. They share a client, which is opened when a job first runs.
func (s *storageRole) startJobs(ctx context.Context, router *topology.Router, c *components) {
	var mu sync.Mutex
	var client *txnsubmit.Client
	connect := func() (_ *txnsubmit.Client, err error) {
		mu.Lock()
		defer mu.Unlock()
		if client == nil {
			client, err = s.storageClient(ctx, router, c)
		}
		return client, err
	}
	primary := s.targets[s.cfg.Platform.Primary().GetName()]
	database := &query.Database{Target: primary, Client: connect, Published: s.currentConfig}
	var drivers []*jobrun.Driver
	for _, j := range s.cfg.Application.ValidJobs() {
		d := &jobrun.Driver{Job: j, Database: database}
		drivers = append(drivers, d)
		c.Go(func() { d.Serve(ctx, primary.Load, connect, s.cfg.Logger) })
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.drivers = drivers
}

// observeJobs registers the metrics of the jobs.
func (s *storageRole) observeJobs(i *telemetry.Instruments) {
	observe := func(name string, read func(sample telemetry.Sample, stats jobrun.Stats, job attribute.KeyValue)) {
		i.Observe(name, func(sample telemetry.Sample) {
			s.mu.Lock()
			defer s.mu.Unlock()
			for _, d := range s.drivers {
				read(sample, d.Stats(), attribute.String(telemetry.LabelJob, d.Job.Name))
			}
		})
	}
	observe("rkcy.job.instances", func(sample telemetry.Sample, stats jobrun.Stats, job attribute.KeyValue) {
		sample(float64(stats.Applied), job, attribute.String(telemetry.LabelOutcome, telemetry.OutcomeDone))
		sample(float64(stats.Failed), job, attribute.String(telemetry.LabelOutcome, telemetry.OutcomeFailed))
		sample(float64(stats.Skipped), job, attribute.String(telemetry.LabelOutcome, telemetry.OutcomeSkipped))
	})
	observe("rkcy.job.remaining", func(sample telemetry.Sample, stats jobrun.Stats, job attribute.KeyValue) {
		if stats.State != nil {
			sample(float64(jobrun.Remaining(stats.State)), job)
		}
	})
	observe("rkcy.job.run.age", func(sample telemetry.Sample, stats jobrun.Stats, job attribute.KeyValue) {
		if stats.State != nil {
			sample(s.cfg.Now().Sub(time.UnixMilli(stats.State.GetTimeMs())).Seconds(), job)
		}
	})
}
