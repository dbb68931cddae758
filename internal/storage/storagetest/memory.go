package storagetest

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Memory is an in-memory storage target. It is safe for concurrent use.
type Memory struct {
	// Before, if set, is called before each Apply, and by RetryRejected for each change; an error
	// fails the write. After, if set, is called after Apply has taken effect; an error is returned
	// to the caller, as if the response had been lost. Set both before use.
	Before, After func(batches []storage.Batch) error

	// Now is the clock by which idempotency records expire. Set it before use.
	Now func() time.Time

	mappings map[string]storage.Mapping

	mu      sync.Mutex
	rows    map[string]map[string]memoryRow
	offsets map[storage.Partition]storage.AppliedOffset
	log     []*rkcyv1.Change
	keys    idempotency.Table
	// rejected holds the rejected changes, oldest first.
	rejected []rejectedChange
}

type rejectedChange struct {
	storage.RejectedRow
	partition storage.Partition
	change    *rkcyv1.Change
}

// memoryRow is an instance as encoded by its mapping.
type memoryRow struct {
	rows    storage.Rows
	version uint64
	related []*rkcyv1.RelatedInstance
}

var _ Target = (*Memory)(nil)

// NewMemory returns an empty target.
func NewMemory(mappings ...storage.Mapping) *Memory {
	m := &Memory{
		Now:      time.Now,
		mappings: map[string]storage.Mapping{}, rows: map[string]map[string]memoryRow{}, offsets: map[storage.Partition]storage.AppliedOffset{},
	}
	for _, mapping := range mappings {
		m.mappings[mapping.Concern] = mapping
		m.rows[mapping.Concern] = map[string]memoryRow{}
	}
	return m
}

// Apply implements storage.Target.
func (m *Memory) Apply(ctx context.Context, batches []storage.Batch) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if m.Before != nil {
		if err := m.Before(batches); err != nil {
			return err
		}
	}
	if err := m.apply(batches); err != nil {
		return err
	}
	if m.After != nil {
		return m.After(batches)
	}
	return nil
}

func (m *Memory) apply(batches []storage.Batch) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	var encoded []storage.Rows // one entry per change
	for _, b := range batches {
		if m.offsets[b.Partition] != (storage.AppliedOffset{Next: b.From, Number: b.FromNumber}) {
			return storage.ErrStale
		}
		for i, c := range b.Changes {
			if _, ok := b.Rejected[c.GetKey()]; ok {
				encoded = append(encoded, storage.Rows{})
				continue
			}
			rows, err := m.encode(b.Partition.Concern, c)
			if err != nil {
				return &storage.ChangeError{Partition: b.Partition, Key: c.GetKey(), Index: i, From: b.From, Next: b.Next, Err: err}
			}
			encoded = append(encoded, rows)
		}
	}
	for _, b := range batches {
		m.offsets[b.Partition] = storage.AppliedOffset{Next: b.Next, Number: b.Number}
		if err := m.keys.Insert(b.Partition.Generation, b.Partition.Partition, b.Changes, m.Now()); err != nil {
			return err
		}
		for _, c := range b.Changes {
			if reason, ok := b.Rejected[c.GetKey()]; ok {
				m.reject(b.Partition, c, reason)
				encoded = encoded[1:]
				continue
			}
			if c.GetIdempotency() == nil {
				m.write(b.Partition.Concern, c, encoded[0])
			}
			encoded = encoded[1:]
		}
	}
	return nil
}

func (m *Memory) reject(p storage.Partition, c *rkcyv1.Change, reason string) {
	for i := range m.rejected {
		if o := &m.rejected[i]; o.Concern == p.Concern && o.Key == c.GetKey() {
			o.partition, o.change = p, c
			return
		}
	}
	m.rejected = append(m.rejected, rejectedChange{storage.RejectedRow{Concern: p.Concern, Key: c.GetKey(), Reason: reason, Since: time.Now()}, p, c})
}

// RejectedRows implements storage.Target.
func (m *Memory) RejectedRows(ctx context.Context) ([]storage.RejectedRow, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	var out []storage.RejectedRow
	for _, p := range m.rejected {
		out = append(out, p.RejectedRow)
	}
	return out, ctx.Err()
}

// RetryRejected implements storage.Target.
func (m *Memory) RetryRejected(ctx context.Context) ([]storage.RejectedRow, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	var left []rejectedChange
	for _, p := range slices.Clone(m.rejected) {
		rows, err := m.encode(p.Concern, p.change)
		if err == nil && m.Before != nil {
			err = m.Before([]storage.Batch{{Partition: p.partition, Changes: []*rkcyv1.Change{p.change}}})
		}
		if err != nil {
			p.Reason = err.Error()
			left = append(left, p)
			continue
		}
		m.write(p.Concern, p.change, rows)
	}
	m.rejected = left
	var out []storage.RejectedRow
	for _, p := range left {
		out = append(out, p.RejectedRow)
	}
	return out, ctx.Err()
}

func (m *Memory) write(concern string, c *rkcyv1.Change, rows storage.Rows) {
	m.rejected = slices.DeleteFunc(m.rejected, func(p rejectedChange) bool { return p.Concern == concern && p.Key == c.GetKey() })
	m.log = append(m.log, c)
	if a := c.GetAfter(); a.GetVersion() == 0 {
		delete(m.rows[concern], c.GetKey())
	} else {
		m.rows[concern][c.GetKey()] = memoryRow{rows: rows, version: a.GetVersion(), related: a.GetRelated()}
	}
}

func (m *Memory) encode(concern string, c *rkcyv1.Change) (storage.Rows, error) {
	mapping, ok := m.mappings[concern]
	if !ok {
		return storage.Rows{}, storage.ErrPermanent
	}
	if c.GetAfter().GetVersion() == 0 {
		return storage.Rows{}, nil
	}
	message := mapping.New()
	if err := proto.Unmarshal(c.GetAfter().GetValue(), message); err != nil {
		return storage.Rows{}, err
	}
	return mapping.Rows(c.GetKey(), message)
}

func (m *Memory) decode(concern string, r memoryRow) (*rkcyv1.Instance, error) {
	message, err := m.mappings[concern].Instance(r.rows)
	if err != nil {
		return nil, err
	}
	value, err := proto.MarshalOptions{Deterministic: true}.Marshal(message)
	return &rkcyv1.Instance{Value: value, Version: r.version, Related: r.related}, err
}

// AppliedOffsets implements storage.Target.
func (m *Memory) AppliedOffsets(_ context.Context, partitions []storage.Partition) (map[storage.Partition]storage.AppliedOffset, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := map[storage.Partition]storage.AppliedOffset{}
	for _, p := range partitions {
		out[p] = m.offsets[p]
	}
	return out, nil
}

// Load returns the instances with the given keys. A rejected change supersedes the row.
func (m *Memory) Load(_ context.Context, concern string, keys []string) (map[string]*rkcyv1.Instance, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := map[string]*rkcyv1.Instance{}
	for _, k := range keys {
		if r, ok := m.rows[concern][k]; ok {
			var err error
			if out[k], err = m.decode(concern, r); err != nil {
				return nil, err
			}
		}
	}
	for _, p := range m.rejected {
		if p.Concern != concern || !slices.Contains(keys, p.Key) {
			continue
		}
		if delete(out, p.Key); p.change.GetAfter().GetVersion() > 0 {
			out[p.Key] = p.change.GetAfter()
		}
	}
	return out, nil
}

// LoadKeys returns the idempotency records of the given keys, omitting records older than the
// window. It also returns the start of the window.
func (m *Memory) LoadKeys(_ context.Context, keys []string, window time.Duration) (map[string]*rkcyv1.IdempotencyRecord, time.Time, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	since := m.Now().Add(-window)
	found, err := m.keys.Load(keys, since)
	return found, since, err
}

// ScanKeys passes to the add function the index terms of the idempotency records that may belong to
// a partition.
func (m *Memory) ScanKeys(_ context.Context, generation uint32, partition int32, add func(terms []int64)) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.keys.Scan(generation, partition, add)
	return nil
}

// Rows returns all instances of a Concern.
func (m *Memory) Rows(concern string) map[string]*rkcyv1.Instance {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := map[string]*rkcyv1.Instance{}
	for k, r := range m.rows[concern] {
		i, err := m.decode(concern, r)
		if err != nil {
			panic(err) // the mapping cannot read what it wrote
		}
		out[k] = i
	}
	return out
}

// Applied returns all changes in the order in which they took effect.
func (m *Memory) Applied() []*rkcyv1.Change {
	m.mu.Lock()
	defer m.mu.Unlock()
	return append([]*rkcyv1.Change{}, m.log...)
}
