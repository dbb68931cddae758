package processor

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/engine"
	"github.com/rocketcycle/rocketcycle/internal/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Read asks for committed instances without a step through the log.
type Read struct {
	Concern string
	Keys    []string
	// Session makes the answer reflect every transaction of a single visit whose
	// end anybody has seen, and those of After. Without it the answer may lack the
	// batch in flight.
	Session bool
	// After are the ids of transactions whose effects have to be seen: those that
	// the caller was told of. At most cache.MaxSession, the last ones: of so many there may
	// have been more, so an instance that yet another transaction holds is refused as if
	// it were not owned, and the log has to be asked.
	After []txn.ID
}

// MaxReadKeys is the number of keys that a Read may have.
const MaxReadKeys = 1000

// Found is the answer for one key: an instance, of version 0 if there is none,
// or an error.
type Found struct {
	Instance *rkcyv1.Instance
	Err      error
}

// viewSet are the partitions that a processor serves direct reads of.
type viewSet struct {
	mu          sync.RWMutex
	byPartition map[record.TopicPartition]*servedView
}

// servedView is a partition whose mirror is complete.
type servedView struct {
	view   *cache.View
	worker *worker
}

func (m *viewSet) get(tp record.TopicPartition) *servedView {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.byPartition[tp]
}

func (m *viewSet) open(tp record.TopicPartition, s *servedView) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.byPartition == nil {
		m.byPartition = map[record.TopicPartition]*servedView{}
	}
	m.byPartition[tp] = s
}

func (m *viewSet) close(tps ...record.TopicPartition) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, tp := range tps {
		if s := m.byPartition[tp]; s != nil {
			s.view.Close()
			delete(m.byPartition, tp)
		}
	}
}

// Read returns committed instances, in the order of the keys. The error is of the
// request; one of a key is in its Found. A processor that does not own the
// partition of a key refuses it with errcode.Unavailable and errdetail.NotOwner. Waiting
// ends with ctx. Safe for concurrent use; no worker waits for it.
func (p *Processor) Read(ctx context.Context, r Read) ([]Found, error) {
	switch {
	case len(r.Keys) == 0 || len(r.Keys) > MaxReadKeys:
		return nil, txn.Errorf(errcode.InvalidArgument, "the read has %d keys; it must have 1 to %d", len(r.Keys), MaxReadKeys)
	case len(r.After) > cache.MaxSession:
		return nil, txn.Errorf(errcode.InvalidArgument, "the read lists %d transactions to wait for; at most %d are allowed", len(r.After), cache.MaxSession)
	case !p.Serves(r.Concern):
		return nil, txn.Errorf(errcode.Unimplemented, "this processor does not serve Concern %q", r.Concern)
	}
	found := make([]Found, len(r.Keys))
	var misses []miss
	for i, key := range r.Keys {
		if err := txnplan.CheckKey(key); err != nil {
			found[i].Err = txn.Errorf(errcode.InvalidArgument, "%w", err)
			continue
		}
		topic, partition, err := p.cfg.Router.Route(r.Concern, key)
		if err != nil {
			return nil, err
		}
		at := p.views.get(record.TopicPartition{Topic: topic, Partition: partition})
		if at == nil {
			found[i].Err = errNotOwner(r.Concern, key)
			continue
		}
		lookup, err := at.await(ctx, key, r)
		switch {
		case err != nil:
			found[i].Err = err
		case lookup.Value != nil:
			found[i] = at.result(r.Concern, key, lookup.Value)
		default:
			misses = append(misses, miss{index: i, key: key, source: at, version: lookup.Version})
		}
	}
	if len(misses) > 0 {
		p.loadMisses(ctx, r.Concern, misses, found)
	}
	return found, nil
}

// ReadsDirectly returns the process partitions that Read answers from now. It may
// have changed when the caller looks at it.
func (p *Processor) ReadsDirectly() []record.TopicPartition {
	p.views.mu.RLock()
	defer p.views.mu.RUnlock()
	return slices.Collect(maps.Keys(p.views.byPartition))
}

// Serves reports whether the processor serves a Concern, be it its owner or not.
func (p *Processor) Serves(concern string) bool {
	return slices.ContainsFunc(p.cfg.Concerns, func(s Served) bool { return s.Definition.Name == concern })
}

// await looks at an instance until all that the reader must see is there.
func (s *servedView) await(ctx context.Context, key string, r Read) (cache.Result, error) {
	for {
		lookup := s.view.Lookup(key, r.Session, r.After)
		if lookup.Closed {
			return lookup, errNotOwner(r.Concern, key)
		}
		if lookup.Uncertain {
			return lookup, txn.Errorf(errcode.Unavailable, "%s %q is locked by a transaction that may belong to this session; read it through the log", r.Concern, key).
				With(errdetail.NotOwner, "true")
		}
		if lookup.Wait == nil {
			return lookup, nil
		}
		select {
		case <-lookup.Wait:
		case <-ctx.Done():
			code := errcode.DeadlineExceeded
			if errors.Is(ctx.Err(), context.Canceled) {
				code = errcode.Cancelled
			}
			return lookup, txn.Errorf(code, "%s %q: a write of this session was not applied in time; retry the read", r.Concern, key)
		}
	}
}

// result gives a value out, if it is certain that it was current when it was
// taken: the lease may be one of a later assignment, which begins after the mirrors
// of the one before were closed.
func (s *servedView) result(concern, key string, value *rkcyv1.Instance) Found {
	if !s.worker.member.lease.valid() || s.view.Closed() {
		return Found{Err: errNotOwner(concern, key)}
	}
	return Found{Instance: value}
}

// loadError returns what callers are told where the database could not be read, and logs the
// rest under the id that they get.
func loadError(logger *slog.Logger, concern string, instances int, err error) error {
	if _, ok := errors.AsType[*txn.Error](err); !ok {
		err = txn.Errorf(errcode.Unavailable, "the database is unavailable: %w", err)
	}
	redacted, id := txn.Redact(err)
	if id == "" { // the reason for not asking is in a line before
		id = txn.NewID().String()
		redacted = redacted.With(errdetail.ErrorID, id)
	}
	logger.Warn("cannot read instances from the database", "concern", concern, "instances", instances, errdetail.ErrorID, id, "error", err)
	return redacted
}

// load reads instances with the Loader. It logs errors, and replaces them with errors for clients.
func (p *Processor) load(ctx context.Context, concern string, keys []string) engine.Rows {
	found, err := p.cfg.Loader.Load(ctx, concern, keys)
	if err == nil {
		return engine.Rows{Instances: found}
	}
	joined, ok := err.(interface{ Unwrap() []error }) //nolint:errorlint // only a list at the top counts
	if !ok || found == nil || slices.ContainsFunc(joined.Unwrap(), func(err error) bool { return keyOf(err) == "" }) {
		return engine.Rows{Err: loadError(p.cfg.Logger, concern, len(keys), err)}
	}
	rows := engine.Rows{Instances: found, KeyErrs: map[string]error{}}
	for _, err := range joined.Unwrap() {
		rows.KeyErrs[keyOf(err)] = loadError(p.cfg.Logger, concern, 1, err)
	}
	return rows
}

func keyOf(err error) string { return txn.AsError(err).Details[errdetail.Key] }

type miss struct {
	index   int
	key     string
	source  *servedView
	version uint64
}

// loadMisses reads what no cache has from the database, which has all of it: what
// it does not have yet cannot leave the cache. The workers are given what was
// found, for those who read it next.
func (p *Processor) loadMisses(ctx context.Context, concern string, misses []miss, found []Found) {
	keys := make([]string, len(misses))
	for i, m := range misses {
		keys[i] = m.key
	}
	ctx, cancel := context.WithTimeout(ctx, p.cfg.LoadTimeout)
	defer cancel()
	slices.Sort(keys)
	rows := p.load(ctx, concern, slices.Compact(keys))
	for _, m := range misses {
		if err := rows.ErrOf(m.key); err != nil {
			found[m.index].Err = err
			continue
		}
		value := rows.Instances[m.key]
		if value == nil {
			value = &rkcyv1.Instance{}
		}
		if found[m.index] = m.source.result(concern, m.key, value); found[m.index].Err == nil && value.GetVersion() > 0 {
			m.source.worker.database.offer(engine.Offer{View: m.source.view, Key: m.key, Instance: value, Version: m.version})
		}
	}
}

func errNotOwner(concern, key string) *txn.Error {
	return txn.Errorf(errcode.Unavailable, "this processor does not currently own %s %q; send the read to its owner", concern, key).With(errdetail.NotOwner, "true")
}

// serveDirect lets direct reads see a partition that was restored.
func (w *worker) serveDirect(tp record.TopicPartition) {
	if view := w.engine.View(tp); view != nil {
		w.p.views.open(tp, &servedView{view: view, worker: w})
		w.member.requestLease()
	}
}
