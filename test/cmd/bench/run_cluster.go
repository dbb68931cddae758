package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc"

	bankv1 "github.com/rocketcycle/rocketcycle/test/cmd/bench/proto/bank/v1"
)

// scale compares one process with three, of which two are standbys, and with two active processors. The latter run once
// with the callers of one process, and once with that many each. No idle process takes part in a measurement.
func (r deployer) scale(ctx context.Context) (err error) {
	n := r.o.Characters
	single, err := r.deploy(ctx, wlScale, characters(n), nil)
	if err != nil {
		return err
	}
	defer single.close(ctx, &err)
	shared, err := r.deployShared(ctx, wlScale, characters(n))
	if err != nil {
		return err
	}
	defer shared.close(ctx, &err)
	workloads := []comparison{ // the targets apply to two active processors
		{uniformTrade, scaleInFlight, trade(pair, n), 0.6},
		{uniformTrade, hotInFlight, trade(pair, n), 0.6},
		{"trade, one side Zipf", scaleInFlight, trade(oneSideZipf, n), 0.5},
		{skewedTrade, scaleInFlight, trade(bothSidesZipf, n), 0},
	}
	setups := []struct {
		name              string
		d                 *deployment
		processes, active int
		// callers multiplies the number of callers of each workload.
		callers int
	}{
		{"1 process", single, 1, 1, 1}, {"3 processes", single, 3, 1, 1},
		{"2 active", shared, 2, 2, 1}, {"2 active, twice the callers", shared, 2, 2, 2},
	}
	cells := map[[2]int][]cell{} // by setup and workload, one for each round
	for range r.o.Rounds {
		for i, s := range setups {
			if err := choose(s.d == single, shared, single).resize(0); err != nil {
				return err
			}
			if err := s.d.arrange(ctx, s.processes, s.active, workloads[0].call); err != nil {
				return err
			}
			for j, w := range workloads {
				c, err := s.d.cell(ctx, w.name+", "+s.name, s.callers*w.inFlight, w.call)
				if err != nil {
					return err
				}
				cells[[2]int{i, j}] = append(cells[[2]int{i, j}], c)
			}
		}
	}
	for i := 1; i < len(setups); i++ {
		for j, w := range workloads {
			name := fmt.Sprintf("%s, %d in flight, %s", w.name, w.inFlight, setups[i].name)
			these, alone := cells[[2]int{i, j}], cells[[2]int{0, j}]
			hasStandbys := setups[i].processes > setups[i].active
			r.record(ratio{Name: name + ": rate / 1 process", Target: choose(hasStandbys, 0.85, w.target)},
				quotients(these, alone, cellRate)...)
			if hasStandbys { // on a machine of its own, this rather than the standbys' work would limit the rate
				r.record(ratio{Name: name + ": CPU of the active one / 1 process", Less: true},
					quotients(these, alone, func(c cell) float64 { return c.Node.ActiveCPUPer })...)
			}
		}
	}
	return nil
}

// quotients divides a figure of each round's cell in a by that of the same round in b.
func quotients(a, b []cell, figure func(cell) float64) (values []float64) {
	for i := range a {
		values = append(values, figure(a[i])/figure(b[i]))
	}
	return values
}

func cellRate(c cell) float64 { return c.Rate }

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

// pay returns a request for a payment between two wallets. With the probability remote, the receiver is in the next
// realm, which belongs to another worker.
func pay(remote float64, hashes int32) call {
	return func(ctx context.Context, conn grpc.ClientConnInterface, rnd *rand.Rand) error {
		from, to := pair(rnd, walletsPerRealm)
		//nolint:gosec // the values are small
		in := &bankv1.PayRequest{Realm: rnd.Int32N(realms), From: int32(from), To: int32(to), Amount: 1, Hashes: hashes}
		in.ToRealm = in.GetRealm()
		if rnd.Float64() < remote {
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
		if err := d.arrange(ctx, active, active, pay(remoteShare, 0)); err != nil {
			return err
		}
		var rates []float64
		for range r.o.Rounds {
			c, err := d.cell(ctx, fmt.Sprintf("pay, blocking handler, %d active", active), active*hotInFlight, pay(remoteShare, 0))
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
	single, err := r.deploy(ctx, wlColocation, wallets(), nil)
	if err != nil {
		return err
	}
	defer single.close(ctx, &err)
	shared, err := r.deployShared(ctx, wlColocation, wallets())
	if err != nil {
		return err
	}
	defer shared.close(ctx, &err)
	local, remote, slow := pay(0, 0), pay(remoteShare, 0), pay(remoteShare, hashesIn(slowHandler))
	type measurement struct {
		name     string
		inFlight int
		call     call
	}
	setups := []struct {
		d            *deployment
		active       int
		measurements []measurement
	}{
		// No payment is remote for one process, so one measurement serves for both shares.
		{single, 1, []measurement{{"1 process", scaleInFlight, remote}, {"slow handler, 1 process", scaleInFlight, slow}}},
		{shared, 2, []measurement{
			{"none remote, 2 active, twice the callers", 2 * scaleInFlight, local},
			{"10% remote, 2 active, twice the callers", 2 * scaleInFlight, remote},
			{"10% remote, 2 active", scaleInFlight, remote},
			{"slow handler, 2 active", scaleInFlight, slow},
		}},
	}
	cells := map[string][]cell{} // one for each round
	for range r.o.Rounds {
		for _, s := range setups {
			if err := s.d.arrange(ctx, s.active, s.active, remote); err != nil {
				return err
			}
			for _, m := range s.measurements {
				c, err := s.d.cell(ctx, "pay, "+m.name, m.inFlight, m.call)
				if err != nil {
					return err
				}
				cells[m.name] = append(cells[m.name], c)
			}
			if err := s.d.resize(0); err != nil {
				return err
			}
		}
	}
	// The callers' CPU time is not the platform's, and would flatter the ratio.
	cpu := func(c cell) float64 { return c.cpu() - c.LoadCPUPer }
	for i, target := range []float64{1.15, 1.5, 1.3} {
		name := setups[1].measurements[i].name
		r.record(ratio{Name: "partition key, " + name + ": CPU / 1 process", Target: target, Less: true},
			quotients(cells[name], cells["1 process"], cpu)...)
	}
	r.record(ratio{
		Name: fmt.Sprintf("partition key, 10%% remote, handler of %v, 2 active: rate / 1 process", slowHandler), Target: 1.5,
	}, quotients(cells["slow handler, 2 active"], cells["slow handler, 1 process"], cellRate)...)
	return nil
}
