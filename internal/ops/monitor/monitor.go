// Package monitor observes the processor, storage workers, change handlers and edge of one process. It
// reports problems in the node's member record, and exports problems, lag and counters as metrics.
//
// It runs on its own goroutines, so it keeps working while those components are blocked.
package monitor

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/generation"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Config configures a Monitor.
type Config struct {
	Log    kafka.Config
	Router *topology.Router
	// State returns the latest state of the platform topic, or nil before it has been read.
	State func() *registry.State
	// Concerns are the Concerns that the local processor serves. It is empty without that role.
	Concerns []string
	// Processor returns the local processor, or nil while there is none.
	Processor func() *processor.Processor
	// Readers returns the status of the local storage workers and change handlers.
	Readers func() []ReaderStatus
	// Flows is true if the node runs schedules and sources.
	Flows bool
	// OtherProblems returns the problems of certificates, of sign-in and of the local sources.
	OtherProblems func() []*rkcyv1.Problem
	// Edge returns the counters of the local edge, and Probe tries what its requests depend on. Both are nil
	// without an edge.
	Edge  func() dispatch.Status
	Probe func(context.Context) Diagnosis
	// Callers returns the busiest callers of the local edge, beginning with those that it limits.
	Callers func(n int) []admission.CallerUse
	// QueryDelay returns the longest time for which one of its live queries has been out of date.
	QueryDelay func() time.Duration
	// Triggers returns the counters of its schedules and sources.
	Triggers func() (retries, deadLetters uint64)
	Tasks    *TaskFailures
	// Check returns the problems of the whole platform. Only WatchPlatform needs it.
	Check func(context.Context, *registry.State) ([]*rkcyv1.Problem, error)
	// LostBrokers and LostDatabase report whether the process is cut off from the brokers, or the primary database.
	LostBrokers, LostDatabase func() bool
	// CutOffPeers names the processes that are known by gossip to have lost the brokers.
	CutOffPeers func() []string
	// Publish receives the current problems once a second.
	Publish func([]*rkcyv1.Problem)
	Logger  *slog.Logger
}

// ReaderStatus is the status of a reader of a storage topic: a storage worker or a change handler.
type ReaderStatus struct {
	Concern string
	// Target is the name of the storage target or of the change handler.
	Target string
	// Group is the consumer group whose offsets show the progress of the reader.
	Group string
	writer.Status
}

// Monitor observes one process. Its methods may run concurrently with each other, but each Watch
// method must run only once at a time.
type Monitor struct {
	cfg      Config
	progress *Progress

	// symptoms belongs to WatchProblems.
	symptoms symptoms
	// checked holds the latest result of WatchPlatform.
	checked atomic.Pointer[[]*rkcyv1.Problem]
	// unmoved holds the problems that WatchProgress found in its latest sample.
	unmoved atomic.Pointer[[]*rkcyv1.Problem]
	// failingRequests holds the problem that WatchRequests found in its latest sample, if any.
	failingRequests atomic.Pointer[[]*rkcyv1.Problem]
	// problems is the latest result of WatchProblems.
	problems atomic.Pointer[[]*rkcyv1.Problem]
	// lags holds the latest results of WatchLag.
	lags lags
}

// New returns a Monitor.
func New(cfg Config) *Monitor { return &Monitor{cfg: cfg, progress: NewProgress(cfg)} }

func (c Config) targetPaused(target string) bool {
	s := c.State()
	return s != nil && s.TargetPaused(target) != nil
}

// unfinished returns the storage partitions that each reader has yet to finish, oldest generation first. It omits
// the readers for which that cannot be determined, and returns their errors.
func (c Config) unfinished(
	ctx context.Context, admin *kafka.Admin, readers []ReaderStatus,
) (map[readerID][]logrecord.TopicPartition, error) {
	if len(readers) == 0 {
		return nil, nil
	}
	config := c.Router.Config()
	progress, err := generation.NewProgress(ctx, admin, config, c.State())
	if err != nil {
		return nil, err
	}
	out := map[readerID][]logrecord.TopicPartition{}
	var errs []error
	for _, r := range readers {
		concern, err := topology.ConcernOf(config, r.Concern)
		if err == nil {
			out[readerID{r.Concern, r.Target}], err = progress.Unfinished(ctx, concern, r.Target)
		}
		errs = append(errs, err)
	}
	return out, errors.Join(errs...)
}

// processorStatus returns the zero Status while there is no processor.
func (c Config) processorStatus() (status processor.Status) {
	if p := c.Processor(); p != nil {
		return p.Status()
	}
	return status
}

// ownedPartitions returns the partitions of the local processor, by Concern.
func (c Config) ownedPartitions() map[string][]int32 {
	if p := c.Processor(); p != nil {
		return p.Owned()
	}
	return nil
}
