package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/examples/tpcc/db"
	"github.com/rocketcycle/rocketcycle/examples/tpcc/driver"
	"github.com/rocketcycle/rocketcycle/examples/tpcc/logic"
	tpccv1 "github.com/rocketcycle/rocketcycle/examples/tpcc/proto/tpcc/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

const (
	goTPC          = "github.com/pingcap/go-tpc/cmd/go-tpc@v1.0.12"
	tpccWarehouses = 2
	tpccTerminals  = 64
	tpccWarmOrders = 4000
	newOrders      = "TPC-C new orders"
)

func tpccApplication() node.Application {
	return node.Application{
		Name: appTPCC, Concerns: logic.Concerns(), Services: []node.Service{tpccv1.NewTpcc(logic.Service{})},
		Migrations: db.Migrations(),
	}
}

// tpcc compares the TPC-C example with go-tpc on PostgreSQL. Both start from copies of one database that go-tpc has loaded.
func (r *runner) tpcc(ctx context.Context) (err error) {
	install := exec.CommandContext(ctx, "go", "install", goTPC)
	install.Env = append(os.Environ(), "GOBIN="+r.dir)
	if out, err := install.CombinedOutput(); err != nil {
		return fmt.Errorf("go install %s: %w\n%s", goTPC, err, out)
	}
	theirs, err := r.database(ctx, "gotpc")
	if err != nil {
		return err
	}
	warehouses := choose(r.o.Quick, 1, tpccWarehouses)
	if _, err := r.goTPC(ctx, theirs, "prepare", "--warehouses", strconv.Itoa(warehouses), "--threads", "4", "--no-check"); err != nil {
		return err
	}
	if err := execute(ctx, theirs, "VACUUM ANALYZE"); err != nil {
		return err
	}
	if err := execute(ctx, r.pg.DSN(), "CREATE DATABASE tpcc TEMPLATE gotpc", "CHECKPOINT"); err != nil {
		return err
	}
	d, err := r.deploy(ctx, wlTPCC, dataset{app: appTPCC}, nil)
	if err != nil {
		return err
	}
	defer d.close(&err)
	if err := d.resize(1); err != nil {
		return err
	}
	// The default cache need not hold all rows, so wait only until preloading has begun and ended.
	if err := d.preloaded(ctx, 1); err != nil {
		return err
	}
	// The cache adapts to the traffic, so the warm-up is a number of orders, whatever the machine's speed.
	for orders := 0; orders < choose(r.o.Quick, 1, tpccWarmOrders); {
		warm, err := d.orders(ctx, 5*r.o.Warm)
		if err != nil {
			return err
		}
		orders += warm.Ops
	}
	runRival := func(connections int, duration time.Duration) (measured, error) {
		out, err := r.goTPC(ctx, theirs, "run", "--warehouses", strconv.Itoa(warehouses), "--threads", strconv.Itoa(connections),
			"--isolation", "2", "--time", duration.String()) // 2 is READ COMMITTED
		if err != nil {
			return measured{}, err
		}
		return parseNewOrders(out)
	}
	// Tuning also warms the rival's database up.
	connections, err := r.tune(newOrders, "connections", r.poolSizes(), func(n int) (float64, error) {
		m, err := runRival(n, r.o.brief())
		return m.Rate, err
	})
	if err != nil {
		return err
	}
	settle := func() error { return errors.Join(execute(ctx, theirs, "VACUUM ANALYZE"), d.settle(ctx)) }
	// A round must outlast the filling of the cache, after which the collector has more to do.
	duration := choose(r.o.Quick, r.o.Duration, 4*r.o.Duration)
	for range r.o.Rounds {
		if err := settle(); err != nil {
			return err
		}
		ours, err := d.orders(ctx, duration)
		if err = errors.Join(err, settle()); err != nil {
			return err
		}
		rival, err := runRival(connections, duration)
		if err != nil {
			return err
		}
		r.progress(ours)
		r.progress(cell{System: sysPlain, Workload: newOrders, measured: rival, StoredRate: rival.Rate})
	}
	return nil
}

// orders runs the TPC-C mix, and returns a cell for its NewOrder transactions. It then checks the consistency conditions.
func (d *deployment) orders(ctx context.Context, duration time.Duration) (cell, error) {
	client := tpccv1.NewTpccClient(d.conns[0])
	timer, cancel := context.WithTimeout(ctx, duration)
	defer cancel()
	var at [2]usage
	sample := func(last bool) (err error) {
		at[choose(last, 1, 0)], err = d.usage()
		return errors.Join(err, d.profile(d.servers[0].child, wlTPCC, last))
	}
	if err := sample(false); err != nil {
		return cell{}, err
	}
	began := time.Now()
	result, err := driver.Run(ctx, client, tpccTerminals, timer.Done())
	if err := errors.Join(err, sample(true)); err != nil {
		return cell{}, err
	}
	m, err := summary(result.Latencies[driver.NewOrder], result.Elapsed)
	if err != nil {
		return cell{}, err
	}
	// Such a list waits until the database has caught up.
	list := &edgev1.ListRequest{Concern: tpccv1.WarehouseConcern, Consistency: edgev1.Consistency_CONSISTENCY_LINEARIZABLE}
	if _, err := d.conns[0].List(ctx, list); err != nil {
		return cell{}, err
	}
	stored := float64(m.Ops) / time.Since(began).Seconds()
	audit, err := client.Audit(ctx, &tpccv1.Nothing{})
	for _, c := range audit.GetConditions() {
		if c.GetViolations() > 0 {
			err = errors.Join(err, fmt.Errorf("%d rows violate the TPC-C condition %q", c.GetViolations(), c.GetName()))
		}
	}
	return cell{System: sysPlatform, Workload: newOrders, measured: m, StoredRate: stored, Server: newServerCell(at[0], at[1], m)}, err
}

// goTPC runs "go-tpc tpcc" on a database, and returns its output.
func (r *runner) goTPC(ctx context.Context, dsn string, args ...string) (string, error) {
	u, err := url.Parse(dsn)
	if err != nil {
		return "", err
	}
	password, _ := u.User.Password()
	cmd := exec.CommandContext(ctx, filepath.Join(r.dir, "go-tpc"), "tpcc", "--driver", "postgres",
		"--conn-params", "sslmode=disable",
		"--host", u.Hostname(), "--port", u.Port(), "--user", u.User.Username(), "--password", password,
		"--db", strings.TrimPrefix(u.Path, "/"))
	cmd.Args = append(cmd.Args, args...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("go-tpc %s: %w\n%s", args[0], err, out)
	}
	return string(out), nil
}

var newOrderSummary = regexp.MustCompile(
	`\[Summary\] NEW_ORDER - Takes\(s\): ([\d.]+), Count: (\d+),.* 50th\(ms\): ([\d.]+),.* 99th\(ms\): ([\d.]+),`)

// parseNewOrders extracts the results of NewOrder from the output of go-tpc.
func parseNewOrders(output string) (measured, error) {
	match := newOrderSummary.FindStringSubmatch(output)
	var seconds, p50, p99 float64
	var count int
	if match == nil {
		return measured{}, fmt.Errorf("go-tpc printed no summary for NEW_ORDER:\n%s", output)
	}
	_, err := fmt.Sscan(strings.Join(match[1:], " "), &seconds, &count, &p50, &p99)
	const ms = float64(time.Millisecond)
	return measured{
		Ops: count, Seconds: seconds, Rate: float64(count) / seconds, P50: time.Duration(p50 * ms),
		P99: time.Duration(p99 * ms),
	}, err
}
