package processor

import (
	"context"
	"slices"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// member is a worker's membership in the consumer group: its Kafka clients, the partitions assigned
// to it, and the lifetime of its goroutines. All parts of the worker share it. It is safe for
// concurrent use once worker.run has set the clients and base.
type member struct {
	p   *Processor
	cfg Config

	group *kafka.Group
	admin *kafka.Admin
	// fast produces the records that a caller waits for: journal records, messages and responses.
	fast *kafka.Producer
	// bulk produces flushes and checkpoints. It lingers to fill its requests.
	bulk *kafka.Producer

	// base is the context of background work. It ends when the worker has stopped, at the latest
	// finishWait after the context of Run.
	base context.Context //nolint:containedctx // rebalance callbacks start work and have no context
	// wg tracks the background goroutines. worker.run waits for them.
	wg sync.WaitGroup

	mu sync.Mutex
	// owned lists the assigned process partitions, including paused ones and those being restored.
	// Only the worker goroutine changes it.
	owned []record.TopicPartition

	// lease permits direct reads.
	lease lease
	// renewNow wakes keepLease for an immediate renewal.
	renewNow chan struct{}
}

// add records that the group has assigned tps to the member.
func (m *member) add(tps []record.TopicPartition) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.owned = append(m.owned, tps...)
}

// remove records that the group has revoked tps, and returns the number of remaining partitions.
func (m *member) remove(tps []record.TopicPartition) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.owned = slices.DeleteFunc(m.owned, func(tp record.TopicPartition) bool { return slices.Contains(tps, tp) })
	return len(m.owned)
}

// ownedPartitions returns a copy of the assigned partitions.
func (m *member) ownedPartitions() []record.TopicPartition {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.owned)
}

// confirmMembership returns an error if the worker is no longer a member of its group. This keeps a
// worker that was frozen from fencing the new owners of its partitions. It commits a dummy offset
// for a state partition, which the group never consumes; the coordinator accepts the commit only if
// member ID and generation are current. If the worker owns no partition of the current generation,
// nothing is checked.
func (m *member) confirmMembership() error {
	at, owned := m.p.leasePartition(m.ownedPartitions())
	if !owned {
		return nil
	}
	return m.group.CommitOffsets(map[record.TopicPartition]int64{at: 0})
}
