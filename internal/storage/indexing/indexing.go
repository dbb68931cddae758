// Package indexing moves unique fields and secondary indexes through their phases, and builds them while the platform
// runs. See docs/design/indexes.md#adding-and-dropping-indexes.
//
// Every processor and storage process runs it. Each change of phase is a compare-and-set in the platform topic, so they
// need no leader. Sessions decide only when a change is made, never whether it is safe.
package indexing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/consistentcut"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	pollInterval = 100 * time.Millisecond
	// sessionInterval is how long the knowledge of the members' sessions is used.
	sessionInterval = time.Second
	// The pause after a failure doubles from minPause to maxPause. Once it has reached lastingPause, even a transient
	// failure needs an operator.
	minPause, lastingPause, maxPause = 250 * time.Millisecond, 16 * time.Second, time.Minute
)

// Config configures Run. All fields are required.
type Config struct {
	Log   kafka.Config
	Names topology.Names
	// Member is the ID of this process.
	Member string
	// Owns reports whether this process has been assigned partitions.
	Owns func() bool
	// State returns the latest state of the platform topic.
	State func() *registry.State
	// Position returns the last known position of the primary target, or nil.
	Position func() *storageapi.Position
	// Primary is the primary target.
	Primary storageapi.Target
	// Target is the same database. Connect returns a client that lasts until its context ends. Both are used only if the
	// member builds indexes.
	Target  *pg.Target
	Connect func(context.Context) (txn.Runner, error)
	Logger  *slog.Logger
}

// action is what an index needs from this process.
type action int

const (
	none action = iota
	begin
	build
	abandon
	closeIndex
	drain
	// invalidate and reopen are the two halves of the response to a stale index. The first keeps transactions from relying on
	// it, and the second then lets them load its entries again.
	invalidate
	reopen
)

// errRepeat keeps a task running for as long as the index is seen to be stale. It may become stale again at any time.
var errRepeat = errors.New("the task is repeated")

// task is the action for one phase of an index.
type task struct {
	index    string
	revision uint64
	action   action
}

type driver struct {
	Config
	// semaphore admits one build at a time, because each occupies a connection to the database.
	semaphore chan struct{}

	// The remaining fields belong to the goroutine of Run.

	// at is the last result of Position.
	at *storageapi.Position
	// alive says for each member of the last check whether it had a session.
	alive   map[string]bool
	checked time.Time
}

// Run does this process's part until ctx ends.
func Run(ctx context.Context, cfg Config) error {
	d := &driver{Config: cfg, semaphore: make(chan struct{}, 1)}
	var tasks sync.WaitGroup
	defer tasks.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	running := map[task]context.CancelFunc{}
	var settled *registry.State // a state that needs nothing from this process, whatever the sessions
	for supervise.Sleep(ctx, pollInterval) == nil {
		s := cfg.State()
		at := cfg.Position()
		if s == settled && at == d.at {
			continue
		}
		d.at, settled = at, nil
		pending := slices.DeleteFunc(s.Indexes(), func(x *rkcyv1.IndexState) bool { return !d.mayAct(s, x) })
		if len(pending) == 0 {
			settled = s
		} else if err := d.checkSessions(ctx, s); err != nil {
			cfg.Logger.Debug("cannot list the live members", "error", err)
			continue
		}
		wanted := map[task]bool{}
		for _, x := range pending {
			t := task{x.GetName(), x.GetRevision(), d.next(s, x)}
			wanted[t] = true
			if t.action != none && running[t] == nil {
				own, stop := context.WithCancel(ctx)
				running[t] = stop
				tasks.Go(func() { d.retry(own, t.action, x) })
			}
		}
		for t, stop := range running {
			if !wanted[t] {
				stop()
				delete(running, t)
			}
		}
	}
	return nil
}

// mayAct reports whether next could return an action, depending on the members' sessions and partitions.
func (d *driver) mayAct(s *registry.State, x *rkcyv1.IndexState) bool {
	switch x.GetPhase() {
	case rkcyv1.IndexState_PHASE_DECLARED:
		return canBuild(s.Member(d.Member), x)
	case rkcyv1.IndexState_PHASE_ACTIVE:
		return registry.Lacks(s.Member(d.Member), x) || needsRebuild(d.at, x)
	default:
		return true
	}
}

// Invalidate begins the rebuilds that the primary target needs at a position, which must be more recent than s. A processor
// calls it before it takes over partitions, because a takeover gets entries from the log, whatever their mark says.
func Invalidate(ctx context.Context, log kafka.Config, names topology.Names, s *registry.State, at *storageapi.Position) error {
	for _, x := range s.Indexes() {
		if x.GetPhase() != rkcyv1.IndexState_PHASE_ACTIVE || !needsRebuild(at, x) {
			continue
		}
		next := &rkcyv1.IndexState{Name: x.GetName(), Revision: x.GetRevision(), Phase: rkcyv1.IndexState_PHASE_REBUILDING}
		if err := registry.SetIndex(ctx, log, names, next); err != nil {
			return err
		}
	}
	return nil
}

// IsPending reports whether requests cannot use an index yet, but will be able to without an operator's help. at is the
// position of the primary target.
func IsPending(at *storageapi.Position, x *rkcyv1.IndexState) bool {
	if x.GetFailure() != "" || x.GetPace().GetPaused() {
		return false
	}
	return x.GetPhase() != rkcyv1.IndexState_PHASE_ACTIVE || !at.Indexes[x.GetName()].Filled() || needsRebuild(at, x)
}

// needsRebuild reports whether an active index is stale at a position, or will be once a restored database has caught up
// with its build.
func needsRebuild(at *storageapi.Position, x *rkcyv1.IndexState) bool {
	if at == nil {
		return false
	}
	mark := at.Indexes[x.GetName()]
	awaitsBackfill := !mark.Filled() && !x.GetAdded() // which needs the index to stay active
	return isStale(at, x) || mark.Compared < x.GetCompleteFrom() && !awaitsBackfill
}

// isStale reports whether an index has a stale mark at a position, which may be nil. A backfill ends first.
func isStale(at *storageapi.Position, x *rkcyv1.IndexState) bool {
	return at != nil && at.Indexes[x.GetName()].Stale && at.Indexes[x.GetName()].Filled()
}

func isBuilding(x *rkcyv1.IndexState) bool {
	return x.GetPhase() == rkcyv1.IndexState_PHASE_BUILDING || x.GetPhase() == rkcyv1.IndexState_PHASE_REBUILDING
}

func canBuild(m *rkcyv1.Member, x *rkcyv1.IndexState) bool {
	return m.GetBuildsIndexes() && slices.Contains(m.GetIndexes(), x.GetName())
}

// checkSessions updates d.alive if it is old, or lacks a member of s.
func (d *driver) checkSessions(ctx context.Context, s *registry.State) error {
	isNew := func(m *rkcyv1.Member) bool {
		_, known := d.alive[m.GetId()]
		return !known
	}
	if time.Since(d.checked) < sessionInterval && !slices.ContainsFunc(s.Members(), isNew) {
		return nil
	}
	admin, err := kafka.SharedAdmin(d.Log)
	if err != nil {
		return err
	}
	defer admin.Close()
	alive, err := registry.Alive(ctx, admin, d.Names)
	if err != nil {
		return err
	}
	d.alive, d.checked = map[string]bool{}, time.Now()
	for _, m := range s.Members() {
		d.alive[m.GetId()] = alive[m.GetId()]
	}
	return nil
}

// next returns the action that an index needs from this process.
func (d *driver) next(s *registry.State, x *rkcyv1.IndexState) action {
	live := slices.DeleteFunc(s.Members(), func(m *rkcyv1.Member) bool { return !d.alive[m.GetId()] })
	lacked := slices.ContainsFunc(live, func(m *rkcyv1.Member) bool { return registry.Lacks(m, x) })
	served := slices.ContainsFunc(live, func(m *rkcyv1.Member) bool { return slices.Contains(m.GetConcerns(), x.GetOf()) })
	oldest := slices.IndexFunc(live, func(m *rkcyv1.Member) bool { return canBuild(m, x) })
	builds := oldest >= 0 && live[oldest].GetId() == d.Member
	switch phase := x.GetPhase(); {
	case phase == rkcyv1.IndexState_PHASE_DECLARED && builds && served && !lacked:
		return begin
	case phase == rkcyv1.IndexState_PHASE_BUILDING && lacked:
		return abandon
	case registry.IsEnforced(x) && !x.GetUnique() && registry.Lacks(s.Member(d.Member), x) && d.Owns():
		// A standby writes nothing, so it has no reason to take the index from its readers.
		return closeIndex
	case phase == rkcyv1.IndexState_PHASE_ACTIVE && needsRebuild(d.at, x):
		return invalidate
	case isBuilding(x) && builds && isStale(d.at, x): // even if the build is paused, because writes need the entries
		return reopen
	case isBuilding(x) && builds && !x.GetPace().GetPaused():
		return build
	case phase == rkcyv1.IndexState_PHASE_CLOSING:
		return drain
	}
	return none
}

// retry repeats an action until it succeeds or ctx ends. It publishes the failures that need an operator.
func (d *driver) retry(ctx context.Context, a action, x *rkcyv1.IndexState) {
	backoff := supervise.Backoff{Min: minPause, Max: maxPause}
	for {
		err := d.do(ctx, a, x)
		if err == nil || ctx.Err() != nil {
			return
		}
		backoff.Next()
		switch failure := pgclient.Redact(txn.AsError(err).Message); {
		case errors.Is(err, errRepeat):
			backoff.Last = time.Second
		case a != begin && a != build: // writes may be waiting
			d.Logger.Warn("cannot change the phase of an index; retrying", "index", x.GetName(), "error", err)
			backoff.Last = min(backoff.Last, time.Second)
		case isTransient(err) && backoff.Last < lastingPause, failure == x.GetFailure():
			d.Logger.Debug("cannot build an index; retrying", "index", x.GetName(), "error", err)
		default:
			d.Logger.Error("cannot build an index; retrying", "index", x.GetName(), "error", err)
			x.Failure = failure
			// The index now has every entry that it can hold. Constraints are checked against those, or no transaction
			// could give the offending row another value.
			if _, violated := errors.AsType[violation](err); violated {
				x.Phase = rkcyv1.IndexState_PHASE_BUILDING
			}
			if err := registry.SetIndex(ctx, d.Log, d.Names, x); err != nil {
				x.Failure = "" // publish it after the next attempt
			}
		}
		if supervise.Sleep(ctx, backoff.Last) != nil {
			return
		}
	}
}

func isTransient(err error) bool {
	_, coded := errors.AsType[*txn.Error](err)
	code := txn.CodeOf(err)
	return !coded || code == errcode.Unavailable || code == errcode.Aborted || code == errcode.DeadlineExceeded
}

// do performs an action, and publishes the phase to which it leads.
func (d *driver) do(ctx context.Context, a action, x *rkcyv1.IndexState) (err error) {
	next := &rkcyv1.IndexState{Name: x.GetName(), Revision: x.GetRevision(), Phase: rkcyv1.IndexState_PHASE_DECLARED}
	switch a {
	case begin:
		next.Phase = rkcyv1.IndexState_PHASE_BUILDING
		err = pg.BeginBuild(ctx, d.Target, x.GetName(), x.GetRevision())
		if err == nil { // writes would fail if the index's table could not be read
			_, err = d.Target.Load(ctx, x.GetName(), []string{"all"})
		}
	case build:
		next.Phase = rkcyv1.IndexState_PHASE_ACTIVE
		next.CompleteFrom, err = d.build(ctx, x)
	case closeIndex:
		next.Phase = rkcyv1.IndexState_PHASE_CLOSING
	case drain:
		_, err = d.awaitPhase(ctx, x)
	case invalidate:
		next.Phase = rkcyv1.IndexState_PHASE_REBUILDING
		var at storageapi.Position
		at, err = d.Primary.Position(ctx)
		if err == nil && !needsRebuild(&at, x) { // the last known position was older than the last rebuild
			err = errRepeat
		}
	case reopen:
		if _, err := d.awaitPhase(ctx, x); err != nil {
			return err
		}
		return cmp.Or(pg.BeginBuild(ctx, d.Target, x.GetName(), x.GetRevision()), errRepeat)
	case abandon, none:
	}
	if err != nil {
		return err
	}
	d.Logger.Info("changing the phase of an index", "index", x.GetName(), "phase", next.GetPhase().String())
	return registry.SetIndex(ctx, d.Log, d.Names, next)
}

// awaitPhase waits until no transaction can use an earlier phase of the index, and returns the reports that prove it. It
// reads them from the cut topic, so it does not need a storage worker.
func (d *driver) awaitPhase(ctx context.Context, x *rkcyv1.IndexState) (*consistentcut.Frontier, error) {
	at, least := d.Position(), d.State().TakeoversEnd
	if at == nil {
		return nil, errors.New("the position of the primary database is unknown")
	}
	f, err := consistentcut.Decode(at.Frontier)
	if err != nil {
		return nil, err
	}
	reader, err := kafka.NewReader(d.Log)
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	for err == nil {
		_, err = reader.ReadPast(ctx, logrecord.TopicPartition{Topic: d.Names.CutTopic()}, f.Next(), least, func(r logrecord.Record) error {
			if r.Offset != f.Next() {
				return fmt.Errorf("%s continues at offset %d instead of %d", r.Topic, r.Offset, f.Next())
			}
			return f.Add(r.Value)
		})
		if err == nil && f.Next() >= least && f.Uses(x.GetRevision(), x.GetOf(), x.GetName()) {
			return f, nil
		}
		if err == nil {
			err = supervise.Sleep(ctx, pollInterval/2)
		}
	}
	return nil, err
}
