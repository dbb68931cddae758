// Package healthcheck finds the problems that no process can report, such as a missing worker or a changed topic, and adds
// the reports of the live processes. The result is the status of the platform.
//
// A check has two phases. A collector asks the brokers and the databases for facts, and a judge derives the status from
// those facts alone, without I/O. A check changes nothing.
//
// The package must not depend on the edge or the processor.
package healthcheck

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Config configures a check.
type Config struct {
	Log    kafka.Config
	Router *topology.Router
	// Program is the name of the application's executable, for the command lines in remedies.
	Program string
	// State returns the state of the platform topic, in which a version has been published.
	State func(context.Context) (*registry.State, error)
	// Databases lists the storage targets, and Primary is the name of the primary one.
	Databases []Database
	Primary   string
	// CheckFile, if set, compares the platform file and the program with the published version, for a deep check.
	CheckFile func(context.Context) []*rkcyv1.Problem
	Now       func() time.Time
}

// Database provides the checks of one storage target.
type Database struct {
	Target string
	// Address is the database's address without the password. If it is empty, the status also hides
	// connection errors, which could reveal the address.
	Address string
	// Written, if set, returns the cut number that the storage workers say the database has. It is called before Check.
	Written func(context.Context, *kafka.Admin) (uint64, error)
	// Check returns the target's position and any problems to list in PlatformStatus.problems. It returns
	// an error if it cannot read the position; without problems, that means that the database is unreachable. If Check
	// is nil, the database is not checked.
	Check func(ctx context.Context, published *rkcyv1.PlatformConfig, deep bool) (storageapi.Position, []*rkcyv1.Problem, error)
}

// Status checks the platform. Missing topics and processes are reported as problems, not as errors. deep adds the slow
// checks.
func Status(ctx context.Context, cfg Config, deep bool) (*adminv1.PlatformStatus, error) {
	admin, err := kafka.NewAdmin(cfg.Log)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	return check(ctx, &collector{facts: &facts{cfg: &cfg, deep: deep}, admin: admin, figures: true})
}

// Problems returns the problems that Status would. It skips the figures for which Status reads the log, so its cost does
// not grow with the data, and a process can call it periodically.
func Problems(ctx context.Context, cfg Config) ([]*rkcyv1.Problem, error) {
	admin, err := kafka.SharedAdmin(cfg.Log)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	status, err := check(ctx, &collector{facts: &facts{cfg: &cfg}, admin: admin})
	return status.GetProblems(), err
}

// StorageLags returns the highest StorageStatus.lag_ms of each storage target. It skips the rest of Status, so that a
// process can call it periodically.
func StorageLags(ctx context.Context, cfg Config) (map[string]time.Duration, error) {
	admin, err := kafka.SharedAdmin(cfg.Log)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	col := &collector{facts: &facts{cfg: &cfg}, admin: admin, figures: true}
	col.topics, err = admin.Topics(ctx)
	if err != nil {
		return nil, kafka.Unavailable(err)
	}
	if err := col.measure(ctx, col.readDatabases(ctx)); err != nil {
		return nil, err
	}
	lags := map[string]time.Duration{}
	for _, target := range cfg.Router.Config().GetStorageTargets() {
		lags[target] = 0
		group := cfg.Router.Names().TargetGroup(target)
		for tp := range col.positions.committed[group] {
			lags[target] = max(lags[target], col.age(group, tp))
		}
	}
	return lags, nil
}

func check(ctx context.Context, col *collector) (*adminv1.PlatformStatus, error) {
	if err := col.collect(ctx); err != nil {
		return nil, err
	}
	j := &judge{facts: col.facts}
	return j.status(), nil
}
