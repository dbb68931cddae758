package push

import (
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Limits on the recent records kept in memory.
const (
	memoryRecords = 20_000
	memoryBytes   = 16 << 20
)

// cachedRecord is an undecoded log record together with its transaction ID.
type cachedRecord struct {
	record.Record
	id   txn.ID
	kind txnlog.Kind
}

// memory holds the most recent log records, indexed by transaction ID.
type memory struct {
	ring  []*cachedRecord // oldest first
	bytes int
	byID  map[txn.ID][]*cachedRecord
}

func newMemory() memory { return memory{byID: map[txn.ID][]*cachedRecord{}} }

func (m *memory) add(r *cachedRecord) {
	m.ring = append(m.ring, r)
	m.bytes += len(r.Value)
	m.byID[r.id] = append(m.byID[r.id], r)
	for len(m.ring) > memoryRecords || m.bytes > memoryBytes {
		m.drop()
	}
}

// drop evicts the oldest record.
func (m *memory) drop() {
	r := m.ring[0]
	m.ring[0] = nil
	m.ring = m.ring[1:]
	m.bytes -= len(r.Value)
	// r is also the oldest record of its transaction.
	if rest := m.byID[r.id][1:]; len(rest) > 0 {
		m.byID[r.id] = rest
	} else {
		delete(m.byID, r.id)
	}
}
