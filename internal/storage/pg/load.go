package pg

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// loader makes the reads that transactions wait for. It limits their duration, and fails them at once while the database
// is not responding.
type loader struct {
	conns    pools
	binding  *binding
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
	if tbl := l.releases.own.tables[concern]; tbl != nil && !slices.ContainsFunc(keys, tbl.canHave) {
		return map[string]*rkcyv1.Instance{}, nil
	}
	var found map[string]*rkcyv1.Instance
	var unreadable []error
	err := l.guardedTable(ctx, concern, func(ctx context.Context, set *tableSet, tbl *table) (err error) {
		ask := slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return !tbl.canHave(key) })
		found, unreadable, err = l.read(ctx, set, tbl, ask, deleted)
		return err
	})
	if err != nil {
		return nil, err
	}
	return found, errors.Join(unreadable...)
}

// canHave reports whether a row can have the given key.
func (t *table) canHave(key string) bool {
	_, ok := t.split(key)
	return ok
}

// guardedTable combines guarded and releases.with for a read of one Concern.
func (l *loader) guardedTable(ctx context.Context, concern string, read func(context.Context, *tableSet, *table) error) error {
	return l.guarded(ctx, concern, func(ctx context.Context) error {
		return l.releases.with(ctx, func(set *tableSet) error {
			tbl, err := set.tableOf(concern)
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
	return loadError(name, err)
}

func again(err error) bool {
	if _, ok := errors.AsType[*txn.Error](err); ok {
		return false
	}
	c := pgclient.Classify(err)
	return c == pgclient.ClassUnavailable || c == pgclient.ClassRetry
}

// storable reports whether a text column can hold s. If not, no row contains s, and querying for it
// would fail.
func storable(s string) bool { return utf8.ValidString(s) && strings.IndexByte(s, 0) < 0 }

// loaded is an instance whose rows are being read.
type loaded struct {
	rows     storage.Rows
	platform []any // values of the platform's own columns, of which only the version is read
}

const beginRead = "BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY"

// scanError means that the driver could not decode a row. Such an error ends the whole query and
// does not identify the row; see bisect.
type scanError struct{ error }

func (e scanError) Unwrap() error { return e.error }

// read returns the readable instances, and an error for each unreadable one. deleted is as for LoadWithDeleted.
//
// It makes one round trip. If an instance spans several tables, it uses a snapshot, because a writer may commit between
// two statements. Otherwise it is enough to read rejected changes first: a row read afterward is at least as recent.
func (l *loader) read(
	ctx context.Context, set *tableSet, tbl *table, keys []string, deleted logrecord.DeletedVersions,
) (out map[string]*rkcyv1.Instance, unreadable []error, err error) {
	found := map[string]*loaded{}
	var rejected map[string]*rkcyv1.Instance
	work := &pgx.Batch{}
	if tbl.several() {
		work.Queue(beginRead)
	}
	// The position is checked with every read, because the database can be restored between any two of them.
	l.binding.queueCheck(work, set)
	tbl.queueComplete(work)
	work.Queue(selectRejected, tbl.mapping.Concern, keys).Query(func(rows pgx.Rows) (err error) {
		rejected, err = collectRejected(rows)
		return err
	})
	args, _ := tbl.keyArgs(keys)
	work.Queue(tbl.selectRows, args...).Query(func(rows pgx.Rows) error { return tbl.collect(rows, found) })
	tbl.queueOthers(work, keys, found)
	tbl.queueReadDeleted(work, keys, deleted) // after the rows, so that it sees the deletion of each missing one
	if tbl.several() {
		work.Queue("COMMIT")
	}
	// The pool closes the connection if it is released with an open transaction.
	err = l.conns.pool.SendBatch(ctx, work).Close()
	if _, ok := errors.AsType[scanError](err); ok {
		return l.bisect(ctx, set, tbl, keys, deleted, err)
	}
	if err != nil {
		return nil, nil, err
	}
	out, unreadable = tbl.assemble(found, rejected)
	return out, unreadable, nil
}

// assemble decodes instances from the rows in found and from the rejected changes, which take
// precedence. It returns an error for each unreadable instance. It modifies found.
func (t *table) assemble(
	found map[string]*loaded, rejected map[string]*rkcyv1.Instance,
) (out map[string]*rkcyv1.Instance, unreadable []error) {
	out = make(map[string]*rkcyv1.Instance, len(found))
	for key, instance := range rejected {
		delete(found, key)
		// Version 0 is a rejected deletion: the row is still there, but the instance is gone.
		if instance.GetVersion() > 0 {
			out[key] = instance
		}
	}
	for key, l := range found {
		instance, err := t.decode(key, l)
		if err != nil {
			unreadable = append(unreadable, err)
			continue
		}
		out[key] = instance
	}
	return out, unreadable
}

// bisect isolates the keys whose rows caused a scanError, and reads the others.
func (l *loader) bisect(
	ctx context.Context, set *tableSet, t *table, keys []string, deleted logrecord.DeletedVersions, cause error,
) (out map[string]*rkcyv1.Instance, unreadable []error, err error) {
	out = map[string]*rkcyv1.Instance{}
	if len(keys) == 1 {
		return out, []error{t.errUnreadable(keys[0], cause)}, nil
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

func (t *table) errUnreadable(key string, err error) error {
	return txn.Errorf(errcode.Internal, "the row of %s %q in table %s cannot be read: %w", t.mapping.Concern, key, t.mapping.Table, err).
		With(errdetail.Concern, t.mapping.Concern).With(errdetail.Key, key)
}

// queueOthers adds the statements that read the child rows and the metadata of the instances in found.
func (t *table) queueOthers(work *pgx.Batch, keys []string, found map[string]*loaded) {
	for i, c := range t.children {
		work.Queue(c.selectRows, keys).Query(func(rows pgx.Rows) error { return c.collect(rows, found, i) })
	}
	if t.tracked() {
		work.Queue(selectInstances, t.mapping.Concern, keys).Query(func(rows pgx.Rows) error { return collectInstances(rows, found) })
	}
}

// several reports whether an instance is stored in more than one table.
func (t *table) several() bool { return len(t.children) > 0 || t.tracked() }

// collect reads the rows of instances.
func (t *table) collect(rows pgx.Rows, found map[string]*loaded) error {
	defer rows.Close()
	n := len(t.mapping.Columns)
	for rows.Next() {
		values, err := rows.Values()
		if err != nil {
			return scanError{err}
		}
		found[t.mapping.KeyOf(values)] = &loaded{
			rows: storage.Rows{Values: values[:n], Children: make([][][]any, len(t.children))}, platform: values[n:],
		}
	}
	return rows.Err()
}

// collect attaches child rows to their instances in found.
func (t *childTable) collect(rows pgx.Rows, found map[string]*loaded, number int) error {
	defer rows.Close()
	for rows.Next() {
		values, err := rows.Values()
		if err != nil {
			return scanError{err}
		}
		key, _ := values[t.key].(string)
		if l := found[key]; l != nil {
			l.rows.Children[number] = append(l.rows.Children[number], values)
		}
	}
	return rows.Err()
}

func (t *table) decode(key string, l *loaded) (*rkcyv1.Instance, error) {
	fail := func(err error) error { return t.errUnreadable(key, err) }
	version, ok := l.platform[0].(int64)
	if !ok || version < 1 {
		return nil, fail(fmt.Errorf("the version column contains %v, which is not a positive integer", l.platform[0]))
	}
	m, err := t.mapping.Instance(l.rows)
	if err != nil {
		return nil, fail(err)
	}
	value, err := codec.Marshal(m)
	if err != nil {
		return nil, fail(err)
	}
	return &rkcyv1.Instance{Value: value, Version: uint64(version)}, nil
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
