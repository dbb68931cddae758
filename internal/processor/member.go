package processor

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// member holds a worker's Kafka clients, the partitions that the assigner has given to the worker,
// and the lifetime of its goroutines. All parts of the worker share it. It is safe for
// concurrent use once worker.run has set the clients and the base context.
type member struct {
	p   *Processor
	cfg Config

	// group is shared by all workers, which use it only to commit offsets.
	group *kafka.Group
	// input reads the running process partitions. Only the worker goroutine starts and stops them.
	input *kafka.Follower
	admin *kafka.Admin
	// fast produces the records that a caller waits for: journal records, messages and responses.
	fast *kafka.Producer
	// bulk produces all other records: flushed effects, checkpoints and cut reports. A broker serves the requests of a
	// connection one at a time, so they would delay those of fast.
	bulk *kafka.Producer

	// base is the context for background work. It is canceled when the worker stops, and no later
	// than finishWait after the context passed to Run.
	base context.Context //nolint:containedctx // rebalance callbacks start work and have no context
	// wg tracks the background goroutines. worker.run waits for them.
	wg sync.WaitGroup

	mu sync.Mutex
	// owned lists the assigned process partitions, including paused ones and those being restored.
	// Only the worker goroutine changes it.
	owned []logrecord.TopicPartition

	// wake is signaled when background work has a result that the worker should not leave until its next tick.
	wake chan struct{}

	// lease permits direct reads.
	lease *lease
	// load is the latest report of the worker's load, or nil.
	load atomic.Pointer[adminv1.WorkerLoad]
}

// add records that tps have been assigned to the worker.
func (m *member) add(tps []logrecord.TopicPartition) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.owned = append(m.owned, tps...)
}

// remove records that tps have been revoked, and returns the number of remaining partitions.
func (m *member) remove(tps []logrecord.TopicPartition) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.owned = slices.DeleteFunc(m.owned, func(tp logrecord.TopicPartition) bool { return slices.Contains(tps, tp) })
	return len(m.owned)
}

// ownedPartitions returns a copy of the assigned partitions.
func (m *member) ownedPartitions() []logrecord.TopicPartition {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.owned)
}

// confirmMembership returns an error if the processor is no longer a member of its group. The check
// prevents a worker that was frozen from fencing the new owners of its partitions. It works by
// committing a dummy offset for a state partition, which the group never consumes: the coordinator
// accepts the commit only if the member ID and group generation are current. The check is skipped
// if the worker owns only retired partitions, or none. The commit also publishes the worker's load.
func (m *member) confirmMembership() error {
	at, owned := m.p.leasePartition(m.ownedPartitions())
	if !owned {
		return nil
	}
	return m.group.Commit(map[logrecord.TopicPartition]kafka.Position{at: {Metadata: registry.EncodeLoad(m.load.Load())}})
}
