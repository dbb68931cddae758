package pg

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// loader makes the reads that transactions wait for. It limits their duration, and fails them at once while the database
// is not responding.
type loader struct {
	conns    pools
	binding  *pgtable.Binding
	releases *releases
	timeout  time.Duration
	breaker  breaker
}

// Load reads the instances of one Concern with the given keys, omitting keys that do not exist. It
// returns within LoadTimeout. Errors are of type *txn.Error: errcode.Unavailable if the database is
// unavailable, errcode.Unimplemented if the Concern has no mapping, and errcode.Internal if the
// tables or rows do not match the mapping. If only some rows are unreadable, Load returns the other
// instances and the errors.Join of one error per row, each with the detail errdetail.Key.
func (l *loader) Load(ctx context.Context, concern string, keys []string) (map[string]*rkcyv1.Instance, error) {
	return l.LoadWithDeleted(ctx, concern, keys, nil)
}

// LoadWithDeleted implements processor.Loader.
func (l *loader) LoadWithDeleted(
	ctx context.Context, concern string, keys []string, deleted logrecord.DeletedVersions,
) (map[string]*rkcyv1.Instance, error) {
	if tbl := l.releases.own.Tables[concern]; tbl != nil && !slices.ContainsFunc(keys, tbl.CanHave) {
		return map[string]*rkcyv1.Instance{}, nil
	}
	var found map[string]*rkcyv1.Instance
	var unreadable []error
	err := l.guardedTable(ctx, concern, func(ctx context.Context, set *pgtable.Set, tbl *pgtable.Table) (err error) {
		ask := slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return !tbl.CanHave(key) })
		found, unreadable, err = l.read(ctx, set, tbl, ask, deleted)
		return err
	})
	if err != nil {
		return nil, err
	}
	return found, errors.Join(unreadable...)
}

// guardedTable combines guarded and releases.with for a read of one Concern.
func (l *loader) guardedTable(ctx context.Context, concern string, read func(context.Context, *pgtable.Set, *pgtable.Table) error) error {
	return l.guarded(ctx, concern, func(ctx context.Context) error {
		return l.releases.with(ctx, func(set *pgtable.Set) error {
			tbl, err := set.TableOf(concern)
			if err != nil {
				return err
			}
			return read(ctx, set, tbl)
		})
	})
}

// guarded runs a read under LoadTimeout and the circuit breaker, and converts its error to a
// *txn.Error. The name argument identifies the data in error messages.
func (l *loader) guarded(ctx context.Context, name string, read func(context.Context) error) error {
	if !l.breaker.enter() {
		return txn.Errorf(errcode.Unavailable, "the database is not responding; try again later")
	}
	caller := ctx
	until, ok := caller.Deadline()
	// A caller with a short deadline can time out on a healthy database, and must not open the breaker for everyone.
	hurried := ok && time.Until(until) < l.timeout/2
	ctx, cancel := context.WithTimeout(ctx, l.timeout)
	defer cancel()
	err := read(ctx)
	if err != nil && ctx.Err() == nil && again(err) {
		// The database may have restarted since the connection was opened, or a migration may have
		// invalidated its prepared statement. Retry once on a new connection.
		l.conns.reconnect()
		err = read(ctx)
	}
	if err == nil {
		l.breaker.leave(answered)
		return nil
	}
	if e, ok := errors.AsType[*txn.Error](err); ok { // a row could not be decoded, or the position is wrong
		l.breaker.leave(answered)
		return e
	}
	switch {
	case errors.Is(caller.Err(), context.Canceled), hurried && caller.Err() != nil:
		l.breaker.leave(unknown)
	case pgclient.Classify(err) == pgclient.ClassUnavailable || errors.Is(ctx.Err(), context.DeadlineExceeded):
		// The pool's other connections may be dead too, so close them. After a failover, new
		// connections can reach the new primary. A reset also discards connections that are being opened,
		// so skip it if the read seems to have waited for one. Otherwise, no slow connection would survive.
		if connecting := ctx.Err() != nil && l.conns.pool.Stat().ConstructingConns() > 0; !connecting {
			l.conns.reconnect()
		}
		l.breaker.leave(silent)
	default:
		l.breaker.leave(answered)
	}
	return pgtable.LoadError(name, err)
}

func again(err error) bool {
	if _, ok := errors.AsType[*txn.Error](err); ok {
		return false
	}
	c := pgclient.Classify(err)
	return c == pgclient.ClassUnavailable || c == pgclient.ClassRetry
}

const beginRead = "BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY"

// read returns the readable instances, and an error for each unreadable one. deleted is as for LoadWithDeleted.
//
// It makes one round trip. For an existing table, it uses a snapshot, because a writer may commit between
// two statements. Otherwise it is enough to read rejected changes first: a row read afterward is at least as recent.
func (l *loader) read(
	ctx context.Context, set *pgtable.Set, tbl *pgtable.Table, keys []string, deleted logrecord.DeletedVersions,
) (out map[string]*rkcyv1.Instance, unreadable []error, err error) {
	found := map[string]*pgtable.Loaded{}
	rejected := map[string]*rkcyv1.Instance{}
	work := &pgx.Batch{}
	if tbl.Tracked() {
		work.Queue(beginRead)
	}
	// The position is checked with every read, because the database can be restored between any two of them.
	l.binding.QueueCheckAndRejected(work, set, tbl.Mapping.Concern, keys, rejected)
	tbl.QueueComplete(work)
	args, _ := tbl.KeyArgs(keys)
	work.Queue(tbl.SelectRows, args...).Query(func(rows pgx.Rows) error { return tbl.Collect(rows, found) })
	tbl.QueueVersions(work, keys, found)
	queueReadDeleted(tbl, work, keys, deleted) // after the rows, so that it sees the deletion of each missing one
	if tbl.Tracked() {
		work.Queue("COMMIT")
	}
	// The pool closes the connection if it is released with an open transaction.
	err = l.conns.pool.SendBatch(ctx, work).Close()
	if _, ok := errors.AsType[pgtable.ScanError](err); ok {
		return l.bisect(ctx, set, tbl, keys, deleted, err)
	}
	if err != nil {
		return nil, nil, err
	}
	out, unreadable = tbl.Assemble(found, rejected)
	return out, unreadable, nil
}

// bisect isolates the keys whose rows caused a ScanError, and reads the others.
func (l *loader) bisect(
	ctx context.Context, set *pgtable.Set, t *pgtable.Table, keys []string, deleted logrecord.DeletedVersions, cause error,
) (out map[string]*rkcyv1.Instance, unreadable []error, err error) {
	out = map[string]*rkcyv1.Instance{}
	if len(keys) == 1 {
		return out, []error{t.ErrUnreadable(keys[0], cause)}, nil
	}
	for half := range slices.Chunk(keys, (len(keys)+1)/2) {
		found, more, err := l.read(ctx, set, t, half, deleted)
		if err != nil {
			return nil, nil, err
		}
		maps.Copy(out, found)
		unreadable = append(unreadable, more...)
	}
	return out, unreadable, nil
}

// breaker is a circuit breaker. It keeps callers from each waiting for an unresponsive database:
//
//	closed ── failure ──► open ── pause over ──► probing ── success ──► closed
//	                       ▲                        │
//	                       └──────── failure ───────┘
type breaker struct {
	pause time.Duration
	now   func() time.Time

	mu      sync.Mutex
	open    bool
	until   time.Time
	probing bool
}

// enter reports whether a call may proceed. If it returns true, the caller must call leave.
func (b *breaker) enter() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case !b.open:
		return true
	case b.probing || b.now().Before(b.until):
		return false
	}
	b.probing = true
	return true
}

// verdict is what the outcome of a call shows about the database's health.
type verdict int

const (
	answered verdict = iota
	silent
	// unknown means that the caller gave up before the database could respond.
	unknown
)

func (b *breaker) leave(v verdict) {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch v {
	case answered:
		b.open = false
	case silent:
		b.open, b.until = true, b.now().Add(b.pause)
	case unknown:
	}
	b.probing = false
}
