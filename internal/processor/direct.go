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

// mirrors are the partitions that a processor serves direct reads of.
type mirrors struct {
	mu sync.RWMutex
	of map[record.TopicPartition]*served
}

// served is a partition whose mirror is complete.
type served struct {
	mirror *cache.View
	worker *worker
}

func (m *mirrors) get(tp record.TopicPartition) *served {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.of[tp]
}

func (m *mirrors) open(tp record.TopicPartition, s *served) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.of == nil {
		m.of = map[record.TopicPartition]*served{}
	}
	m.of[tp] = s
}

func (m *mirrors) close(tps ...record.TopicPartition) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, tp := range tps {
		if s := m.of[tp]; s != nil {
			s.mirror.Close()
			delete(m.of, tp)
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
		return nil, txn.Errorf(errcode.InvalidArgument, "a read of %d keys; it is 1 to %d", len(r.Keys), MaxReadKeys)
	case len(r.After) > cache.MaxSession:
		return nil, txn.Errorf(errcode.InvalidArgument, "a session of %d transactions; at most %d are allowed", len(r.After), cache.MaxSession)
	case !p.Serves(r.Concern):
		return nil, txn.Errorf(errcode.Unimplemented, "no Concern %q is served here", r.Concern)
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
		at := p.mirrors.get(record.TopicPartition{Topic: topic, Partition: partition})
		if at == nil {
			found[i].Err = errNotOwner(r.Concern, key)
			continue
		}
		look, err := at.await(ctx, key, r)
		switch {
		case err != nil:
			found[i].Err = err
		case look.Value != nil:
			found[i] = at.answer(r.Concern, key, look.Value)
		default:
			misses = append(misses, miss{i: i, key: key, at: at, removed: look.Version})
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
	p.mirrors.mu.RLock()
	defer p.mirrors.mu.RUnlock()
	return slices.Collect(maps.Keys(p.mirrors.of))
}

// Serves reports whether the processor serves a Concern, be it its owner or not.
func (p *Processor) Serves(concern string) bool {
	return slices.ContainsFunc(p.cfg.Concerns, func(s Served) bool { return s.Definition.Name == concern })
}

// await looks at an instance until all that the reader must see is there.
func (s *served) await(ctx context.Context, key string, r Read) (cache.Result, error) {
	for {
		look := s.mirror.Lookup(key, r.Session, r.After)
		if look.Closed {
			return look, errNotOwner(r.Concern, key)
		}
		if look.Uncertain {
			return look, txn.Errorf(errcode.Unavailable, "%s %q is about to change, maybe by what this session cannot name; read it through the log", r.Concern, key).
				With(errdetail.NotOwner, "true")
		}
		if look.Wait == nil {
			return look, nil
		}
		select {
		case <-look.Wait:
		case <-ctx.Done():
			code := errcode.DeadlineExceeded
			if errors.Is(ctx.Err(), context.Canceled) {
				code = errcode.Cancelled
			}
			return look, txn.Errorf(code, "%s %q: what this session wrote was not applied in time; read again", r.Concern, key)
		}
	}
}

// answer gives a value out, if it is certain that it was current when it was
// taken: the lease may be one of a later assignment, which begins after the mirrors
// of the one before were closed.
func (s *served) answer(concern, key string, value *rkcyv1.Instance) Found {
	if !s.worker.member.lease.valid() || s.mirror.Closed() {
		return Found{Err: errNotOwner(concern, key)}
	}
	return Found{Instance: value}
}

// unread returns what callers are told where the database could not be read, and logs the
// rest under the id that they get.
func unread(logger *slog.Logger, concern string, instances int, err error) error {
	if _, ok := errors.AsType[*txn.Error](err); !ok {
		err = txn.Errorf(errcode.Unavailable, "the database is away: %w", err)
	}
	told, id := txn.Redact(err)
	if id == "" { // the reason for not asking is in a line before
		id = txn.NewID().String()
		told = told.With(errdetail.ErrorID, id)
	}
	logger.Warn("instances could not be read", "concern", concern, "instances", instances, errdetail.ErrorID, id, "error", err)
	return told
}

// load reads instances with the Loader. It logs errors, and replaces them with errors for clients.
func (p *Processor) load(ctx context.Context, concern string, keys []string) engine.Rows {
	found, err := p.cfg.Loader.Load(ctx, concern, keys)
	if err == nil {
		return engine.Rows{Instances: found}
	}
	joined, ok := err.(interface{ Unwrap() []error }) //nolint:errorlint // only a list at the top counts
	if !ok || found == nil || slices.ContainsFunc(joined.Unwrap(), func(err error) bool { return keyOf(err) == "" }) {
		return engine.Rows{Err: unread(p.cfg.Logger, concern, len(keys), err)}
	}
	rows := engine.Rows{Instances: found, KeyErrs: map[string]error{}}
	for _, err := range joined.Unwrap() {
		rows.KeyErrs[keyOf(err)] = unread(p.cfg.Logger, concern, 1, err)
	}
	return rows
}

func keyOf(err error) string { return txn.AsError(err).Details[errdetail.Key] }

type miss struct {
	i       int
	key     string
	at      *served
	removed uint64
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
			found[m.i].Err = err
			continue
		}
		value := rows.Instances[m.key]
		if value == nil {
			value = &rkcyv1.Instance{}
		}
		if found[m.i] = m.at.answer(concern, m.key, value); found[m.i].Err == nil && value.GetVersion() > 0 {
			m.at.worker.database.offer(engine.Offer{View: m.at.mirror, Key: m.key, Instance: value, Version: m.removed})
		}
	}
}

func errNotOwner(concern, key string) *txn.Error {
	return txn.Errorf(errcode.Unavailable, "%s %q is not served by this processor now; ask its owner", concern, key).With(errdetail.NotOwner, "true")
}

// serveDirect lets direct reads see a partition that was restored.
func (w *worker) serveDirect(tp record.TopicPartition) {
	if view := w.engine.View(tp); view != nil {
		w.p.mirrors.open(tp, &served{mirror: view, worker: w})
		w.member.askForLease()
	}
}
