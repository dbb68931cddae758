package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"time"
)

// closedLoop warms a deployment up, and then measures callers that each send one request at a time.
func (d *deployment) closedLoop(ctx context.Context, workload string, inFlight int, duration time.Duration, c call) (cell, error) {
	if err := d.warm(ctx, d.o.Warm, c); err != nil {
		return cell{}, err
	}
	// A new seed keeps a round from visiting the rows in the order in which an earlier one has stored them.
	seed := d.o.Seed + uint64(d.acknowledged.Load())
	return d.measure(ctx, workload, func() (measured, error) { return load(ctx, inFlight, seed, 0, duration, nil, d.operation(c)) })
}

// measure runs a load, audits the database, and adds the cell to the result. The database must have caught up before.
// The time and the CPU time count until it has caught up again, so that work that the platform defers is not free.
func (d *deployment) measure(ctx context.Context, workload string, run func() (measured, error)) (cell, error) {
	name := strings.NewReplacer(" ", "-", ",", "", "%", "").Replace(d.system + " " + workload)
	stop, err := d.profileLoad(name)
	if err != nil {
		return cell{}, err
	}
	defer stop()
	before, err := d.readCounters(ctx)
	if err = errors.Join(err, d.profile(d.servers[0].child, name, false)); err != nil {
		return cell{}, err
	}
	logged := func() int64 { return 0 }
	if d.system == sysPlatform && workload == hotTrades { // watching takes CPU time, which would show under a light load
		logged = d.watchLog()
		defer logged()
	}
	began := time.Now()
	m, err := run()
	if err == nil {
		err = d.catchUp(ctx)
	}
	if err != nil {
		return cell{}, fmt.Errorf("%s: %w", d.system, err)
	}
	took := time.Since(began)
	after, err := d.readCounters(ctx)
	logBytes := logged()
	if err = errors.Join(err, d.profile(d.servers[0].child, name, true), d.verify(ctx), d.settle(ctx)); err != nil {
		return cell{}, err
	}
	ops := float64(m.all)
	c := cell{
		System: d.system, Workload: workload, Committers: d.cfg.Committers, measured: m,
		StoredRate: ops / took.Seconds(), RowsPer: float64(after.rows-before.rows) / ops, LogBytes: float64(logBytes) / ops,
		CPU: after.since(before, ops), LoadAverage: loadAverage(), Server: newServerCell(before.servers, after.servers, m),
	}
	d.progress(c)
	return c, nil
}

// counters holds what the processes of a deployment have used and done since they started.
type counters struct {
	callers, broker, database time.Duration
	servers                   usage
	// rows counts the updates of the application's rows.
	rows int64
}

// since returns the CPU time per operation since an earlier reading.
func (c counters) since(before counters, ops float64) cpuCost {
	per := func(from, to time.Duration) float64 { return float64((to - from).Microseconds()) / ops }
	return cpuCost{
		Callers: per(before.callers, c.callers), Server: per(before.servers.CPU, c.servers.CPU),
		Broker: per(before.broker, c.broker), Database: per(before.database, c.database),
	}
}

func (d *deployment) readCounters(ctx context.Context) (c counters, err error) {
	c.callers = ownCPU()
	for _, pid := range d.pgPIDs {
		c.database += cpuOfFamily(pid)
	}
	if d.system == sysPlatform { // the idle broker is no part of a baseline
		for _, pid := range d.at.pids {
			c.broker += cpuOf(pid)
		}
	}
	c.servers, err = d.usage()
	const updates = `SELECT coalesce(sum(n_tup_upd), 0)::bigint FROM pg_stat_user_tables WHERE relname NOT LIKE 'rkcy\_%'`
	return c, errors.Join(err, d.db.QueryRow(ctx, updates).Scan(&c.rows))
}

// settle does the work that would otherwise happen in the background of the next measurement, and count against
// another system.
func (d *deployment) settle(ctx context.Context) error {
	for _, statement := range []string{"VACUUM ANALYZE", "CHECKPOINT"} {
		if _, err := d.db.Exec(ctx, statement); err != nil {
			return err
		}
	}
	syscall.Sync() // the broker's dirty pages would delay PostgreSQL's fsync calls
	return nil
}
