package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc"

	bankv1 "github.com/rocketcycle/rocketcycle/test/bench/proto/bank/v1"
)

// scale compares one process with three, of which two are standbys, and with two active processors. It changes one
// running platform in each round, so no idle process takes part in a measurement.
func (r deployer) scale(ctx context.Context) (err error) {
	n := r.o.Characters
	d, err := r.deploy(ctx, wlScale, characters(n), nil)
	if err != nil {
		return err
	}
	defer d.close(ctx, &err)
	workloads := []comparison{ // the targets apply to two active processors
		{uniformTrade, scaleInFlight, trade(pair, n), 0.6},
		{uniformTrade, hotInFlight, trade(pair, n), 0.6},
		{"trade, one side Zipf", scaleInFlight, trade(oneSideZipf, n), 0.5},
		{skewedTrade, scaleInFlight, trade(bothSidesZipf, n), 0},
	}
	setups := []struct {
		name              string
		processes, active int
	}{{"1 process", 1, 1}, {"3 processes", 3, 1}, {"2 active", 2, 2}}
	ratios := map[[2]int][]float64{} // by setup and workload
	for range r.o.Rounds {
		single := make([]float64, len(workloads))
		for i, s := range setups {
			if err := d.arrange(ctx, s.processes, s.active, workloads[0].call); err != nil {
				return err
			}
			for j, w := range workloads {
				c, err := d.cell(ctx, w.name+", "+s.name, w.inFlight, w.call)
				if err != nil {
					return err
				}
				if i == 0 {
					single[j] = c.Rate
				}
				ratios[[2]int{i, j}] = append(ratios[[2]int{i, j}], c.Rate/single[j])
			}
		}
	}
	for i := 1; i < len(setups); i++ {
		for j, w := range workloads {
			name := fmt.Sprintf("%s, %d in flight, %s: rate / 1 process", w.name, w.inFlight, setups[i].name)
			r.record(ratio{Name: name, Target: choose(setups[i].active == 1, 0.85, w.target)}, ratios[[2]int{i, j}]...)
		}
	}
	return nil
}

// arrange changes the numbers of processes and of active processors, and warms them up with c.
func (d *deployment) arrange(ctx context.Context, processes, active int, c call) error {
	if err := d.resize(processes); err != nil {
		return err
	}
	if err := d.activate(ctx, active); err != nil {
		return err
	}
	if err := d.warmBroker(ctx, d, c); err != nil {
		return err
	}
	return d.warm(ctx, 2*d.o.Warm, c)
}

// Parameters of the colocation and scale-out workloads.
const (
	realms          = 16
	walletsPerRealm = 250
	// remoteShare is the share of payments whose receiver is on another worker.
	remoteShare = 0.1
	// slowHandler is the CPU time of the expensive variant's withdrawal.
	slowHandler = 200 * time.Microsecond
)

// pay returns a request for a payment between two wallets. Consecutive realms belong to different workers.
func pay(hashes int32) call {
	return func(ctx context.Context, conn grpc.ClientConnInterface, rnd *rand.Rand) error {
		from, to := pair(rnd, walletsPerRealm)
		//nolint:gosec // the values are small
		in := &bankv1.PayRequest{Realm: rnd.Int32N(realms), From: int32(from), To: int32(to), Amount: 1, Hashes: hashes}
		in.ToRealm = in.GetRealm()
		if rnd.Float64() < remoteShare {
			in.ToRealm = (in.GetRealm() + 1) % realms
		}
		_, err := bankv1.NewBankClient(conn).Pay(ctx, in)
		return err
	}
}

// wallets returns the dataset for payments.
func wallets() dataset {
	return dataset{
		app: appBank, rows: realms * walletsPerRealm,
		insert: fmt.Sprintf("INSERT INTO wallet SELECT i %% %[1]d, i / %[1]d, 1000000000, 0 FROM generate_series(0, "+
			"$1::bigint - 1) AS i", realms),
		audit: "SELECT (sum(payments) / 2)::bigint, sum(balance)::bigint FROM wallet",
	}
}

// scaleOut simulates processors on separate machines: a handler blocks its worker for 1 ms, which takes no CPU time from
// the others. Each active processor gets hotInFlight callers.
func (r deployer) scaleOut(ctx context.Context) (err error) {
	d, err := r.deploy(ctx, wlScaleOut, wallets(), func(c *nodeConfig) { c.Partitions, c.Block = 8, time.Millisecond })
	if err != nil {
		return err
	}
	defer d.close(ctx, &err)
	var single float64
	for _, active := range []int{1, 2, 4, 8} {
		if err := d.arrange(ctx, active, active, pay(0)); err != nil {
			return err
		}
		var rates []float64
		for range r.o.Rounds {
			c, err := d.cell(ctx, fmt.Sprintf("pay, blocking handler, %d active", active), active*hotInFlight, pay(0))
			if err != nil {
				return err
			}
			rates = append(rates, c.Rate/cmp.Or(single, 1))
		}
		if active == 1 {
			single = slices.Max(rates)
			continue
		}
		name := fmt.Sprintf("simulated machines (a handler blocks for 1 ms), 10%% remote, %d active: rate / 1 active", active)
		r.record(ratio{Name: name, Target: choose(active == 4, 3.0, 0)}, rates...)
	}
	return nil
}

// colocation compares one process with two active processors, for a Concern with a partition key.
func (r deployer) colocation(ctx context.Context) (err error) {
	d, err := r.deploy(ctx, wlColocation, wallets(), nil)
	if err != nil {
		return err
	}
	defer d.close(ctx, &err)
	cheap, expensive := pay(0), pay(hashesIn(slowHandler))
	var cpu, rate []float64
	for range r.o.Rounds {
		var fast, slow [2]cell
		for i, name := range []string{"1 process", "2 active"} {
			if err := d.arrange(ctx, i+1, i+1, cheap); err != nil {
				return err
			}
			fast[i], err = d.cell(ctx, "pay, "+name, scaleInFlight, cheap)
			if err != nil {
				return err
			}
			slow[i], err = d.cell(ctx, "pay, slow handler, "+name, scaleInFlight, expensive)
			if err != nil {
				return err
			}
		}
		// The callers' CPU time is not the platform's, and would flatter the ratio.
		cpu = append(cpu, (fast[1].cpu()-fast[1].LoadCPUPer)/(fast[0].cpu()-fast[0].LoadCPUPer))
		rate = append(rate, slow[1].Rate/slow[0].Rate)
	}
	r.record(ratio{Name: "partition key, 10% remote, 2 active: CPU / 1 process", Target: 1.3, Less: true}, cpu...)
	r.record(ratio{
		Name: fmt.Sprintf("partition key, 10%% remote, handler of %v, 2 active: rate / 1 process", slowHandler), Target: 1.5,
	}, rate...)
	return nil
}
