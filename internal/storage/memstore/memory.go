// Package memstore is a storage target in memory. It stands in for PostgreSQL in platformtest.
package memstore

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Memory is an in-memory storage target. It is safe for concurrent use.
type Memory struct {
	// Before, if set, is called before each Apply; an error fails the write. After, if set, is called
	// after Apply has taken effect; an error is returned to the caller, as if the response had been
	// lost. Set both before use.
	Before, After func(storageapi.Update) error
	// Reject, if set, is called for each row that is about to be written; an error rejects the row.
	// Set it before use.
	Reject func(concern string, c *rkcyv1.Change) error

	// Now is the clock by which idempotency records expire. Set it before use.
	Now func() time.Time

	mappings map[string]rkcyimpl.Mapping

	mu       sync.Mutex
	rows     map[string]map[string]memoryRow
	deleted  map[string]logrecord.DeletedVersions
	position storageapi.Position
	// bound is the log to which the target must belong (see Memory.Bind). required is the lowest cut number at
	// which loads succeed (see Memory.Require).
	bound    *storageapi.Log
	required uint64
	log      []*rkcyv1.Change
	keys     idempotency.Table
	calls    Calls
	// rejected holds the rejected changes, oldest first.
	rejected []rejectedChange
}

type rejectedChange struct {
	storageapi.RejectedRow
	partition storageapi.Partition
	change    *rkcyv1.Change
}

// memoryRow is an instance as encoded by its mapping.
type memoryRow struct {
	values  []any
	version uint64
}

var _ storageapi.Target = (*Memory)(nil)

// NewMemory returns an empty target.
func NewMemory(mappings ...rkcyimpl.Mapping) *Memory {
	m := &Memory{
		Now:      time.Now,
		mappings: map[string]rkcyimpl.Mapping{}, rows: map[string]map[string]memoryRow{}, deleted: map[string]logrecord.DeletedVersions{},
		position: storageapi.Position{Applied: map[storageapi.Partition]storageapi.AppliedOffset{}},
	}
	for _, mapping := range mappings {
		m.mappings[mapping.Concern] = mapping
		m.rows[mapping.Concern], m.deleted[mapping.Concern] = map[string]memoryRow{}, logrecord.DeletedVersions{}
	}
	return m
}

// Apply implements storageapi.Target.
func (m *Memory) Apply(ctx context.Context, u storageapi.Update) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if m.Before != nil {
		if err := m.Before(u); err != nil {
			return err
		}
	}
	if err := m.apply(u); err != nil {
		return err
	}
	if m.After != nil {
		return m.After(u)
	}
	return nil
}

func (m *Memory) apply(u storageapi.Update) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.position.CutNumber != u.From || m.position.Diverged != "" || m.position.Check(u.To.Log) != nil {
		return storageapi.ErrStale
	}
	for _, b := range u.Batches {
		if _, ok := m.mappings[b.Partition.Concern]; !ok {
			return fmt.Errorf("%w: no mapping for the Concern %q", storageapi.ErrPermanent, b.Partition.Concern)
		}
	}
	for _, b := range u.Batches {
		m.keys.Insert(b.Partition.Generation, b.Partition.Partition, b.Changes, m.Now())
		for _, c := range b.Changes {
			m.calls.Apply(b.Partition.Concern, c.GetPending())
			if c.GetKey() == "" {
				continue
			}
			m.deleted[b.Partition.Concern].Add(c)
			if rows, err := m.encode(b.Partition.Concern, c); err != nil {
				m.reject(b.Partition, c, err.Error())
			} else {
				m.write(b.Partition.Concern, c, rows)
			}
		}
	}
	applied := m.position.Applied
	maps.Copy(applied, u.To.Applied)
	m.position = u.To
	m.position.Applied = applied
	return nil
}

func (m *Memory) reject(p storageapi.Partition, c *rkcyv1.Change, reason string) {
	for i := range m.rejected {
		if o := &m.rejected[i]; o.Concern == p.Concern && o.Key == c.GetKey() {
			o.partition, o.change = p, c
			return
		}
	}
	m.rejected = append(m.rejected,
		rejectedChange{storageapi.RejectedRow{Concern: p.Concern, Key: c.GetKey(), Reason: reason, Since: time.Now()}, p, c})
}

// RejectedRows implements storageapi.Target.
func (m *Memory) RejectedRows(ctx context.Context) ([]storageapi.RejectedRow, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	var out []storageapi.RejectedRow
	for _, p := range m.rejected {
		out = append(out, p.RejectedRow)
	}
	return out, ctx.Err()
}

// RetryRejected implements storageapi.Target.
func (m *Memory) RetryRejected(ctx context.Context) ([]storageapi.RejectedRow, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	var left []rejectedChange
	for _, p := range slices.Clone(m.rejected) {
		rows, err := m.encode(p.Concern, p.change)
		if err != nil {
			p.Reason = err.Error()
			left = append(left, p)
			continue
		}
		m.write(p.Concern, p.change, rows)
	}
	m.rejected = left
	var out []storageapi.RejectedRow
	for _, p := range left {
		out = append(out, p.RejectedRow)
	}
	return out, ctx.Err()
}

func (m *Memory) write(concern string, c *rkcyv1.Change, values []any) {
	m.rejected = slices.DeleteFunc(m.rejected, func(p rejectedChange) bool { return p.Concern == concern && p.Key == c.GetKey() })
	m.log = append(m.log, c)
	if a := c.GetAfter(); a.GetVersion() == 0 {
		delete(m.rows[concern], c.GetKey())
	} else {
		m.rows[concern][c.GetKey()] = memoryRow{values: values, version: a.GetVersion()}
	}
}

func (m *Memory) encode(concern string, c *rkcyv1.Change) ([]any, error) {
	if m.Reject != nil {
		if err := m.Reject(concern, c); err != nil {
			return nil, err
		}
	}
	mapping := m.mappings[concern]
	if c.GetAfter().GetVersion() == 0 {
		return nil, nil
	}
	message := mapping.New()
	if err := proto.Unmarshal(c.GetAfter().GetValue(), message); err != nil {
		return nil, err
	}
	return mapping.Row(c.GetKey(), message)
}

func (m *Memory) decode(concern string, r memoryRow) (*rkcyv1.Instance, error) {
	message, err := m.mappings[concern].Decode(r.values)
	if err != nil {
		return nil, err
	}
	value, err := proto.MarshalOptions{Deterministic: true}.Marshal(message)
	return &rkcyv1.Instance{Value: value, Version: r.version}, err
}

// Position implements storageapi.Target.
func (m *Memory) Position(context.Context) (storageapi.Position, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.position
	p.Applied = maps.Clone(p.Applied)
	return p, nil
}

// Bind makes all later loads fail if the target belongs to another log, or has diverged from this one.
func (m *Memory) Bind(log storageapi.Log) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.bound = &log
}

// Require makes all later loads fail while the target has not reached a cut number.
func (m *Memory) Require(cutNumber uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.required = max(m.required, cutNumber)
}

// check returns an error if the target cannot be used with the log passed to Memory.Bind, or has not reached the
// cut number passed to Memory.Require. The caller must hold m.mu.
func (m *Memory) check() error {
	if m.bound != nil && m.position.Check(*m.bound) != nil || m.position.CutNumber < m.required {
		return txn.Errorf(errcode.Unavailable, "the database does not match the log")
	}
	return nil
}

// Load returns the instances with the given keys. A rejected change supersedes the row.
func (m *Memory) Load(ctx context.Context, concern string, keys []string) (map[string]*rkcyv1.Instance, error) {
	return m.LoadWithDeleted(ctx, concern, keys, nil)
}

// LoadWithDeleted is like Load, and adds all the deleted versions of the Concern to deleted, unless that is nil.
func (m *Memory) LoadWithDeleted(
	_ context.Context, concern string, keys []string, deleted logrecord.DeletedVersions,
) (map[string]*rkcyv1.Instance, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.check(); err != nil {
		return nil, err
	}
	if deleted != nil {
		maps.Copy(deleted, m.deleted[concern])
	}
	out := map[string]*rkcyv1.Instance{}
	for _, k := range keys {
		if r, ok := m.rows[concern][k]; ok {
			var err error
			out[k], err = m.decode(concern, r)
			if err != nil {
				return nil, err
			}
		}
	}
	for _, p := range m.rejected {
		if p.Concern != concern || !slices.Contains(keys, p.Key) {
			continue
		}
		delete(out, p.Key)
		if p.change.GetAfter().GetVersion() > 0 {
			out[p.Key] = p.change.GetAfter()
		}
	}
	return out, nil
}

// LoadDeleted returns the last versions of a Concern's deleted instances.
func (m *Memory) LoadDeleted(_ context.Context, concern string) (logrecord.DeletedVersions, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.deleted[concern]), m.check()
}

// LoadCalls implements processor.CallLoader.
func (m *Memory) LoadCalls(_ context.Context, q txnstate.CallQuery) ([]txnstate.StoredCall, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.check(); err != nil {
		return nil, err
	}
	return m.calls.Load(q)
}

// CallTotals implements processor.CallLoader.
func (m *Memory) CallTotals(context.Context) (map[string]txnstate.CallTotals, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.calls.Totals(), nil
}

// LoadKeys returns the idempotency records of the given keys, omitting records older than the
// window. It also returns the start of the window.
func (m *Memory) LoadKeys(_ context.Context, keys []string, window time.Duration) (map[string]*rkcyv1.IdempotencyRecord, time.Time, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.check(); err != nil {
		return nil, time.Time{}, err
	}
	since := m.Now().Add(-window)
	found, err := m.keys.Load(keys, since)
	return found, since, err
}

// ScanKeys passes to the add function the index terms of the unexpired idempotency records that may belong to
// a partition.
func (m *Memory) ScanKeys(_ context.Context, generation uint32, partition int32, window time.Duration, add func(terms []int64)) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.check(); err != nil {
		return err
	}
	m.keys.Scan(generation, partition, m.Now().Add(-window), add)
	return nil
}

// TableVersions returns a constant version for each Concern, because no other program can insert rows.
func (m *Memory) TableVersions(context.Context) (map[string]string, error) {
	tableVersions := map[string]string{}
	for concern := range m.mappings {
		tableVersions[concern] = "memory"
	}
	return tableVersions, nil
}

// ScanInstanceKeys passes to the add function the keys of a Concern's rows and rejected changes.
func (m *Memory) ScanInstanceKeys(_ context.Context, concern string, _ int64, add func(keys []string) error) error {
	m.mu.Lock()
	err, keys := m.check(), slices.Collect(maps.Keys(m.rows[concern]))
	for _, p := range m.rejected {
		if p.Concern == concern {
			keys = append(keys, p.Key)
		}
	}
	m.mu.Unlock() // add may call Load
	if err != nil {
		return err
	}
	return add(keys)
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
