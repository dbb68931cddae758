package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"google.golang.org/grpc"

	bankv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/bank/proto/bank/v1"
)

// Parameters of the colocation workload.
const (
	realms          = 16
	walletsPerRealm = 250
	// remoteShare is the share of payments whose receiver is on another worker.
	remoteShare = 0.1
)

// pay returns a request for a payment between two wallets. With the probability remote, the receiver is in the next
// realm, which belongs to another worker.
func pay(remote float64) call {
	return func(ctx context.Context, conn grpc.ClientConnInterface, rnd *rand.Rand) error {
		from, to := pair(rnd, walletsPerRealm)
		in := &bankv1.PayRequest{Realm: rnd.Int32N(realms), From: int32(from), To: int32(to), Amount: 1}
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

// colocation measures what it costs to spread a Concern with a partition key over two active processors, and what a
// transaction that crosses them adds to that. Half of the requests arrive at the edge of the other processor.
func (r *runner) colocation(ctx context.Context) (err error) {
	single, err := r.deploy(ctx, wlColocation, wallets(), nil)
	if err != nil {
		return err
	}
	defer single.close(&err)
	shared, err := r.deploy(ctx, wlColocation+"-shared", wallets(), func(c *nodeConfig) {
		c.Active = 2
		c.Partitions = r.o.partitionsFor(2)
	})
	if err != nil {
		return err
	}
	defer shared.close(&err)
	if err := errors.Join(single.resize(1), shared.resize(2)); err != nil {
		return err
	}
	if err := shared.awaitActive(ctx); err != nil {
		return err
	}
	setups := []struct {
		name   string
		d      *deployment
		remote float64
	}{
		{"one processor", single, 0},
		{"two processors, none cross", shared, 0},
		{"two processors, 10% cross", shared, remoteShare},
	}
	costs := make([][]float64, len(setups))
	for range r.o.Rounds {
		for i, s := range setups {
			c, err := s.d.closedLoop(ctx, s.name, scaleInFlight, r.o.brief(), pay(s.remote))
			if err != nil {
				return err
			}
			if s.remote > 0 && c.Server.HopsPer == 0 {
				return errors.New("no payment has crossed workers")
			}
			costs[i] = append(costs[i], c.CPU.servers())
		}
	}
	for i, s := range setups {
		r.record("CPU time of a payment, in µs: "+s.name, costs[i]...)
	}
	return nil
}
