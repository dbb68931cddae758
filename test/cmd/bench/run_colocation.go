package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc"

	bankv1 "github.com/rocketcycle/rocketcycle/test/cmd/bench/proto/bank/v1"
)

// quotients divides a figure of each round's cell in a by that of the same round in b.
func quotients(a, b []cell, figure func(cell) float64) (values []float64) {
	for i := range a {
		values = append(values, figure(a[i])/figure(b[i]))
	}
	return values
}

// Parameters of the colocation workload.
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

// colocation compares one process with two active processors, for a Concern with a partition key.
func (r *runner) colocation(ctx context.Context) (err error) {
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
	}, quotients(cells["slow handler, 2 active"], cells["slow handler, 1 process"], func(c cell) float64 { return c.Rate })...)
	return nil
}
