package processor

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Read is a request for committed instances that bypasses the log. Each result reflects every transaction whose outcome
// any client had seen when the read began. See docs/design/reads.md#direct-reads.
type Read struct {
	// Concern is the name of the Concern to read from.
	Concern string
	// Keys lists 1 to MaxReadKeys instance keys.
	Keys []string
}

// writeWait is the time for which a Read waits for locks and commits. After that, its keys are better off in a transaction,
// which waits in the engine's bounded queues, and does not make another edge take this node for frozen.
const writeWait = 500 * time.Millisecond

// MaxReadKeys is the maximum number of keys in a Read.
const MaxReadKeys = 1000

// Found is the result of a Read for one key.
type Found struct {
	// Instance has version 0 if the instance does not exist. It is nil if Err is set.
	Instance *rkcyv1.Instance
	// Err is the reason why this key could not be read.
	Err error
}

// viewSet holds the committed views of the partitions that serve direct reads and accept
// submissions. It is safe for concurrent use.
type viewSet struct {
	mu          sync.RWMutex
	byPartition map[logrecord.TopicPartition]*servedView
}

// servedView is the committed view of a running partition, with the worker that owns it.
type servedView struct {
	view   *cache.View
	worker *worker
}

func (m *viewSet) get(tp logrecord.TopicPartition) *servedView {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.byPartition[tp]
}

func (m *viewSet) open(tp logrecord.TopicPartition, s *servedView) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.byPartition == nil {
		m.byPartition = map[logrecord.TopicPartition]*servedView{}
	}
	m.byPartition[tp] = s
}

func (m *viewSet) close(tps ...logrecord.TopicPartition) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, tp := range tps {
		if s := m.byPartition[tp]; s != nil {
			s.view.Close()
			delete(m.byPartition, tp)
		}
	}
}

// Read returns committed instances in the order of r.Keys. The returned error concerns the whole
// request; an error for a single key is in its Found. A key that the processor cannot serve now, for
// example because it does not own the partition, fails with errcode.Unavailable and errdetail.NotOwner. ctx bounds any wait.
//
// Read is safe for concurrent use and does not run on a worker's goroutine.
func (p *Processor) Read(ctx context.Context, r Read) ([]Found, error) {
	switch {
	case len(r.Keys) == 0 || len(r.Keys) > MaxReadKeys:
		return nil, txn.Errorf(errcode.InvalidArgument, "the read has %d keys; it must have 1 to %d", len(r.Keys), MaxReadKeys)
	case !p.Serves(r.Concern):
		return nil, txn.Errorf(errcode.Unimplemented, "this processor does not serve Concern %q", r.Concern)
	}
	found := make([]Found, len(r.Keys))
	var misses []miss
	counted := false
	waitEnd := time.Now().Add(writeWait)
	for i, key := range r.Keys {
		if err := txnlimit.CheckKey(key); err != nil { // a bad key fails alone, so that the others are still read
			found[i].Err = txn.Errorf(errcode.InvalidArgument, "%w", err)
			continue
		}
		topic, partition, err := p.cfg.Router.Route(r.Concern, key)
		if err != nil {
			return nil, err
		}
		at := p.views.get(logrecord.TopicPartition{Topic: topic, Partition: partition})
		if at == nil { // another processor has it, or it is still being restored
			found[i].Err = errNotOwner(r.Concern, key)
			continue
		}
		if !counted { // like a run, a read is one use however many keys it has
			counted = true
			at.view.CountUse()
		}
		lookup, err := at.await(ctx, r.Concern, key, waitEnd)
		switch {
		case err != nil:
			found[i].Err = err
		case lookup.Value != nil:
			// Each result is checked against the lease only now, after its value has been read.
			p.readHits.Add(1)
			found[i] = at.result(ctx, r.Concern, key, lookup.Value)
		case lookup.Absent: // the filter proves it, which saves the query
			p.readHits.Add(1)
			found[i] = at.result(ctx, r.Concern, key, &rkcyv1.Instance{})
		default:
			misses = append(misses, miss{index: i, key: key, source: at, version: lookup.Version})
		}
	}
	if len(misses) > 0 {
		p.loadMisses(ctx, r.Concern, misses, found)
	}
	return found, nil
}

// ReadsDirectly returns the process partitions that currently serve direct reads. The set can
// change at any time.
func (p *Processor) ReadsDirectly() []logrecord.TopicPartition {
	p.views.mu.RLock()
	defer p.views.mu.RUnlock()
	return slices.Collect(maps.Keys(p.views.byPartition))
}

// Serves reports whether the processor is configured for a Concern, whether or not it owns any of
// its partitions.
func (p *Processor) Serves(concern string) bool {
	// A placeholder lacks the Concern's definition, and is not served.
	return slices.ContainsFunc(p.cfg.Concerns, func(s Served) bool { return s.Definition.Name == concern && s.Placeholder == nil })
}

// await looks up key, blocking until the view includes all writes that a client may have seen before the call.
func (s *servedView) await(ctx context.Context, concern, key string, waitEnd time.Time) (cache.Result, error) {
	var barrier cache.Barrier
	for {
		lookup := s.view.Read(key, &barrier)
		if lookup.Closed {
			return lookup, errNotOwner(concern, key)
		}
		if lookup.Wait == nil {
			return lookup, nil
		}
		select {
		case <-lookup.Wait: // something has been committed, though not necessarily what we wait for
			continue
		case <-ctx.Done():
		case <-time.After(time.Until(waitEnd)):
		}
		return lookup, errNeedsTransaction(concern, key, "is being changed")
	}
}

// result returns value if the worker is known to have owned the partition when value was read, and
// a NotOwner error otherwise. A valid lease alone does not prove this, because the worker may have
// lost the partition and obtained the lease under a later assignment. In that case the view was closed
// before that assignment began, so checking the lease first and then the view is sufficient.
func (s *servedView) result(ctx context.Context, concern, key string, value *rkcyv1.Instance) Found {
	for read := time.Now(); ; {
		covered, attempted, waitEnd := s.worker.member.lease.covers(read)
		if s.view.Closed() { // must be checked after the lease
			return Found{Err: errNotOwner(concern, key)}
		}
		if covered || failpoint.Off(failpoint.LeaseCheck) {
			return Found{Instance: value}
		}
		select {
		case <-attempted:
			continue
		case <-ctx.Done():
		case <-time.After(time.Until(waitEnd)):
		}
		return Found{Err: errNotOwner(concern, key)}
	}
}

// loadError logs a failed database read under an error ID, and returns a redacted error with that
// ID for clients.
func loadError(logger *slog.Logger, concern string, instances int, err error) error {
	if _, ok := errors.AsType[*txn.Error](err); !ok { // an error without a code comes from the driver or the network
		err = txn.Errorf(errcode.Unavailable, "the database is unavailable: %w", err)
	}
	redacted, id := txnstate.Redact(err)
	// A missing table, column or privilege is an outage too, as during a restore. With any other code, the error would be
	// stored with the request's idempotency key, and its retries would get it after the database is back.
	if keyOf(err) == "" && redacted.Code != errcode.Unavailable {
		outage := *redacted
		outage.Code = errcode.Unavailable
		redacted = &outage
	}
	if id == "" { // nothing was redacted, so there is no ID yet
		id = txn.NewID().String()
		redacted = redacted.With(errdetail.ErrorID, id)
	}
	logger.Warn("cannot read instances from the database", "concern", concern, "instances", instances, errdetail.ErrorID, id, "error", err)
	return redacted
}

// load reads instances with the Loader. It logs errors, and replaces them with redacted errors that
// are safe to show to clients.
func (p *Processor) load(ctx context.Context, concern string, keys []string, deleted logrecord.DeletedVersions) engine.Rows {
	found, err := p.cfg.Loader.LoadWithDeleted(ctx, concern, keys, deleted)
	if err == nil {
		return engine.Rows{Instances: found, Deleted: deleted}
	}
	// One unreadable row must not fail the other instances of its load. That is possible only if every error names its row.
	joined, ok := err.(interface{ Unwrap() []error }) // only a top-level errors.Join has per-row errors
	hasNoKey := func(err error) bool { return keyOf(err) == "" }
	if !ok || found == nil || slices.ContainsFunc(joined.Unwrap(), hasNoKey) {
		return engine.Rows{Err: loadError(p.cfg.Logger, concern, len(keys), err)}
	}
	rows := engine.Rows{Instances: found, Deleted: deleted, KeyErrs: map[string]error{}}
	for _, err := range joined.Unwrap() {
		rows.KeyErrs[keyOf(err)] = loadError(p.cfg.Logger, concern, 1, err)
	}
	return rows
}

// keyOf returns the instance key that err refers to, or "".
func keyOf(err error) string { return txn.AsError(err).Details[errdetail.Key] }

// miss is a key of a Read that is not in the committed view.
type miss struct {
	// index is the position of key in Read.Keys.
	index  int
	key    string
	source *servedView
	// version is the version of the committed view at the lookup that missed. The engine uses it to avoid caching
	// a loaded row that may have become out of date in the meantime; see engine.Offer.
	version uint64
}

// loadMisses reads uncached instances from the database and stores the results in found. The
// database is current for them, because an instance stays in the cache until its changes have been
// applied. Loaded instances are offered to their workers for caching.
func (p *Processor) loadMisses(ctx context.Context, concern string, misses []miss, found []Found) {
	keys := make([]string, len(misses))
	for i, m := range misses {
		keys[i] = m.key
	}
	p.readMisses.Add(uint64(len(misses)))
	loaded := p.telemetry.miss(trace.SpanContextFromContext(ctx))
	rows, ok := p.misses.load(ctx, concern, keys, func(ctx context.Context, keys []string) engine.Rows {
		ctx, cancel := context.WithTimeout(ctx, p.cfg.LoadTimeout)
		defer cancel()
		return p.load(ctx, concern, keys, nil)
	})
	loaded(concern, !ok || rows.Err != nil || len(rows.KeyErrs) > 0)
	for _, m := range misses {
		if !ok {
			found[m.index].Err = errNeedsTransaction(concern, m.key, "is still being loaded")
			continue
		}
		if err := rows.ErrOf(m.key); err != nil {
			found[m.index].Err = err
			continue
		}
		p.readLoads.Add(1)
		value := rows.Instances[m.key]
		if value == nil {
			value = &rkcyv1.Instance{}
		}
		// The worker may have lost the partition during the query, and its successor may have changes that the database lacks.
		found[m.index] = m.source.result(ctx, concern, m.key, value)
		// An absence is not cached, because another program may insert the row.
		if found[m.index].Err == nil && value.GetVersion() > 0 {
			m.source.worker.database.offer(engine.Offer{View: m.source.view, Key: m.key, Instance: value, Version: m.version})
		}
	}
}

func errNotOwner(concern, key string) *txn.Error {
	return txn.Errorf(errcode.Unavailable, "this processor does not currently own %s %q; send the read to its owner",
		concern, key).With(errdetail.NotOwner, "true")
}

// errNeedsTransaction has the detail NotOwner, on which edges fall back to a transaction.
func errNeedsTransaction(concern, key, reason string) *txn.Error {
	return txn.Errorf(errcode.Unavailable, "%s %q %s; read it in a transaction", concern, key, reason).With(errdetail.NotOwner, "true")
}

// serveDirect opens a partition that the worker has just taken over to direct reads and direct submissions.
func (w *worker) serveDirect(tp logrecord.TopicPartition) {
	if view := w.engine.View(tp); view != nil {
		w.p.views.open(tp, &servedView{view: view, worker: w})
		supervise.Signal(w.p.preloader.wake) // the partition may have a new cache to fill
	}
}
