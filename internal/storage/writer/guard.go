package writer

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Guard watches the position of the primary target on behalf of a process that serves from it. Any
// goroutine may call Position and Outage; its other methods must not overlap.
type Guard struct {
	Log kafka.Config
	// Published returns the current configuration of the platform.
	Published func() *rkcyv1.PlatformConfig
	Target    storageapi.Target

	position atomic.Pointer[storageapi.Position]
	// reached is when Poll last read the position, and failing is set if it has failed since.
	reached atomic.Pointer[time.Time]
	failing atomic.Bool
	// checked is true once the position has been compared with the records in the log. The Guard does that only
	// once. Later comparisons are left to the storage worker, which marks the database as diverged if the log has
	// lost records.
	checked bool
}

// Position returns the position that the target had when it was last reached, or nil.
func (g *Guard) Position() *storageapi.Position { return g.position.Load() }

// Outage reports whether the target cannot be read, and was not read within the grace period either.
func (g *Guard) Outage(grace time.Duration) bool {
	reached := g.reached.Load()
	return g.failing.Load() && (reached == nil || time.Since(*reached) >= grace)
}

// Poll reads the target's position. It returns an error, with errcode.FailedPrecondition, only if the
// process must stop: the database belongs to another log, or has changes that the log has lost. A
// database that is unavailable or behind is no reason to stop, because reads from it fail.
func (g *Guard) Poll(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, checkInterval)
	defer cancel()
	at, err := g.Target.Position(ctx)
	g.failing.Store(err != nil)
	if err != nil {
		return nil
	}
	g.reached.Store(new(time.Now()))
	config := g.Published()
	err = checkBinding(config, at)
	if err == nil && !g.checked && at.CutNumber > 0 { // a database that has applied nothing cannot be ahead of the log
		err = Check(ctx, g.Log, config, at)
		g.checked = err == nil || errors.Is(err, ErrTrimmed) // after any other error, the next poll compares again
	}
	// A database that is too far behind is not wrong. Loads from it fail, and cached instances can still be served.
	if txn.CodeOf(err) == errcode.FailedPrecondition && !errors.Is(err, ErrTrimmed) {
		return err
	}
	g.position.Store(&at)
	return nil
}

// CheckNew is for a process that is starting, and has called Poll. It returns an error, with
// errcode.FailedPrecondition, if the database is new although storage workers are running for the target of that name.
// They must be writing to another database. The process was probably meant for a second platform, and would instead
// serve the data of this one.
//
// For a while, the replacement of a lost database looks the same: killed workers stay in their group until their
// sessions expire, and a new worker joins it before it binds the database. So CheckNew refuses only after that wait.
func (g *Guard) CheckNew(ctx context.Context, target string, wait time.Duration) error {
	for until := time.Now().Add(wait); ; {
		err := g.checkNew(ctx, target)
		if !errors.Is(err, errOtherDatabase) {
			return err
		}
		if time.Now().After(until) || supervise.Sleep(ctx, positionInterval) != nil {
			config := g.Published()
			return txn.Errorf(errcode.FailedPrecondition, "storage target %s is a new database, but platform %s in %s is running "+
				"with another database; correct the address or, for a separate platform, the name; to replace a lost database, %s",
				target, config.GetName(), config.GetEnvironment(), restoreRemedy)
		}
	}
}

var errOtherDatabase = errors.New("the storage workers have not bound this database")

// checkNew makes one attempt for CheckNew.
func (g *Guard) checkNew(ctx context.Context, target string) error {
	if at := g.Position(); at == nil || at.Log != (storageapi.Log{}) {
		return nil
	}
	admin, err := kafka.SharedAdmin(g.Log)
	if err != nil {
		return err
	}
	defer admin.Close()
	names := topology.NewNames(g.Published())
	group, cuts := names.TargetGroup(target), logrecord.TopicPartition{Topic: names.CutTopic()}
	offsets, err := admin.GroupOffsets(ctx, group, []logrecord.TopicPartition{cuts})
	if err != nil {
		return kafka.Unavailable(err)
	}
	if offsets[cuts] < 0 { // the platform is new too
		return nil
	}
	groups, err := admin.DescribeGroups(ctx, []string{group})
	if err != nil {
		return kafka.Unavailable(err)
	}
	if len(groups[group].Members) == 0 { // the database replaces a lost one, and will be filled from the log
		return nil
	}
	// A worker binds its database before it commits an offset, and may have done both since Poll.
	if err := g.Poll(ctx); err != nil {
		return err
	}
	if g.Position().Log != (storageapi.Log{}) { // a failed poll leaves the position as it was
		return nil
	}
	return errOtherDatabase
}

// Run calls Poll once a second, until ctx ends or Poll finds proof that the process must stop.
func (g *Guard) Run(ctx context.Context) error {
	for supervise.Sleep(ctx, positionInterval) == nil {
		// Ignore errShort: a deposed partition leader can report a stale end offset, so it does not prove that
		// records were lost. It prevents a process from starting, but must not stop a running one.
		if err := g.Poll(ctx); err != nil && !errors.Is(err, errShort) {
			return err
		}
	}
	return nil
}
