package main

import (
	"context"
	"errors"
	"path/filepath"
	"testing/fstest"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit/theater"
	theaterv1 "github.com/rocketcycle/rocketcycle/internal/testkit/theater/proto/theater/v1"
)

const (
	// activeCallers is the number of callers of a load that has reservations.
	activeCallers = 16
	// watchers is the number of callers who all read the same seat map.
	watchers = 200
)

// The loads of the "reads" workload.
const (
	singleReads     = "One seat, 1 caller"
	loneSeatMaps    = "Seat map, 1 caller"
	crowdedSeatMaps = "Seat map, 200 callers"
	mixedReads      = "80% seats, 10% seat maps, 10% reservations"
	// The cells of these two describe the reservations, but their CPU time includes that of the readers.
	besideSeatMaps = "Reservations beside 200 readers of the seat map"
	besideFiles    = "Reservations beside 200 readers of a static file"
)

func theaterApplication() node.Application {
	return node.Application{
		Name:       appTheater,
		Concerns:   []node.Concern{theaterv1.NewSeat(nil)},
		Services:   []node.Service{theaterv1.NewTheaterService(theater.Service{})},
		Migrations: fstest.MapFS{"00001_tables.sql": {Data: []byte("-- +goose Up\n" + theater.Tables)}},
		Frontend:   staticFile(),
	}
}

// doubleHolders is an SQL expression for the number of seats beyond the first that buyers hold. It must be 0.
const doubleHolders = "count(*) FILTER (WHERE holder <> '') - count(DISTINCT holder) FILTER (WHERE holder <> '')"

// reads measures an application that mostly reads, over HTTP and JSON, with a token in each request.
func (r *runner) reads(ctx context.Context) (err error) {
	keyFile := filepath.Join(r.dir, "token.key")
	tokens, err := devtoken.LoadOrCreate(keyFile)
	if err != nil {
		return err
	}
	// Taking a seat and giving it back each add a version, and the seats that are held now have not been given back.
	const audit = "SELECT (coalesce(sum(rkcy_version - 1), 0)::bigint + count(*) FILTER (WHERE holder <> '')) / 2, " +
		doubleHolders + " FROM seat"
	platform, err := r.deploy(ctx, wlReads, dataset{app: appTheater, audit: audit}, func(c *nodeConfig) { c.TokenKey = keyFile })
	if err != nil {
		return err
	}
	defer platform.close(&err)
	service, err := r.deployPgxTheater(ctx, keyFile)
	if err != nil {
		return err
	}
	defer service.close(&err)
	ours, err := newAudience(platform, tokens)
	if err != nil {
		return err
	}
	theirs, err := newAudience(service, tokens)
	if err != nil {
		return err
	}
	if err := errors.Join(platform.addSeats(ctx), theirs.tunePool(ctx)); err != nil {
		return err
	}
	for range r.o.Rounds {
		for _, a := range []*audience{ours, theirs} {
			if err := a.round(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// deployPgxTheater creates the baseline's database with all seats. It starts no server.
func (r *runner) deployPgxTheater(ctx context.Context, keyFile string) (*deployment, error) {
	dsn, err := r.database(ctx, wlReads+"-service")
	if err != nil {
		return nil, err
	}
	if err := execute(ctx, dsn, theaterSchema); err != nil {
		return nil, err
	}
	data := dataset{audit: "SELECT (SELECT count(*) FROM request), " + doubleHolders + " FROM seat"}
	d, err := r.newDeployment(ctx, sysPlain, dsn, nodeConfig{App: appTheater, DSN: dsn, TokenKey: keyFile}, data)
	if err != nil {
		return nil, err
	}
	for show := range shows {
		var ids []string
		var prices []int64
		for _, seat := range theater.Seats(showID(show)).GetSeats() {
			ids = append(ids, seat.GetId())
			prices = append(prices, seat.GetPrice())
		}
		const insert = "INSERT INTO seat SELECT unnest($1::text[]), $2, unnest($3::bigint[])"
		if _, err = d.db.Exec(ctx, insert, ids, showID(show), prices); err != nil {
			d.close(&err)
			return nil, err
		}
	}
	return d, nil
}

// addSeats creates all seats through the platform, which also builds their indexes. It leaves no server running.
func (d *deployment) addSeats(ctx context.Context) error {
	if err := d.resize(1); err != nil {
		return err
	}
	for show := range shows {
		if _, err := theaterv1.NewTheaterServiceClient(d.conns[0]).AddSeats(ctx, theater.Seats(showID(show))); err != nil {
			return err
		}
	}
	err := poll(ctx, "the database has the seats", func() (bool, error) {
		var stored int
		err := d.db.QueryRow(ctx, "SELECT count(*) FROM seat").Scan(&stored)
		return stored == shows*theater.SeatsPerShow, err
	})
	return errors.Join(err, d.resize(0))
}

// readRound returns the length of one measurement. The workload has twelve in each round.
func (o options) readRound() time.Duration { return max(o.Duration/10, time.Second) }

// tunePool gives the baseline the pool with which it serves the mixed load best.
func (a *audience) tunePool(ctx context.Context) (err error) {
	a.cfg.Connections, err = a.tune(wlReads, "connections", a.poolSizes(), func(n int) (float64, error) {
		if err := errors.Join(a.settle(ctx), a.restartService(0, n)); err != nil {
			return 0, err
		}
		m, err := load(ctx, activeCallers, a.o.Seed, a.o.Warm/2, a.o.readRound()/2, nil, a.mixed())
		return m.Rate, err
	})
	return errors.Join(err, a.resize(0))
}

// round measures each load once. The server runs only meanwhile, because the queries of an idle node would count as the
// baseline's CPU time.
func (a *audience) round(ctx context.Context) error {
	defer a.client.CloseIdleConnections()
	if err := a.resize(1); err != nil {
		return err
	}
	if a.system == sysPlatform {
		if err := a.preloaded(ctx, shows*theater.SeatsPerShow); err != nil {
			return err
		}
	}
	seatMap := a.download(seatMapPath(showID(0)))
	if err := a.warmUp(ctx, seatMap); err != nil {
		return err
	}
	length := a.o.readRound()
	alone := func(callers int, op operation) func() (measured, error) {
		return func() (measured, error) { return load(ctx, callers, a.o.Seed, 0, length, nil, op) }
	}
	beside := func(read operation) func() (measured, error) {
		return func() (measured, error) { return a.reserveBeside(ctx, read, length) }
	}
	for _, l := range []struct {
		name string
		run  func() (measured, error)
	}{
		{mixedReads, alone(activeCallers, a.mixed())},
		{singleReads, alone(1, a.readSeat)},
		{loneSeatMaps, alone(1, seatMap)},
		{crowdedSeatMaps, alone(watchers, seatMap)},
		{besideSeatMaps, beside(seatMap)},
		{besideFiles, beside(a.download(staticPath))},
	} {
		if _, err := a.measure(ctx, l.name, l.run); err != nil {
			return err
		}
	}
	return errors.Join(a.checkSeatMap(ctx), a.resize(0))
}

// warmUp opens the connections of the watchers, and lets most buyers take a seat.
func (a *audience) warmUp(ctx context.Context, seatMap operation) error {
	err := all(ctx, watchers, watchers, func(ctx context.Context, caller int) error {
		rnd := a.rnd(uint64(caller))
		for i := 0; caller < activeCallers && i < 2*buyersPerCaller; i++ {
			if err := a.reserve(ctx, caller, rnd); err != nil {
				return err
			}
		}
		return seatMap(ctx, caller, rnd)
	})
	if err != nil {
		return err
	}
	return errors.Join(a.audit(ctx), a.settle(ctx))
}

// reserveBeside measures reservations while the watchers repeat a read as fast as they can.
func (a *audience) reserveBeside(ctx context.Context, read operation, length time.Duration) (reservations measured, _ error) {
	var loads errgroup.Group
	loads.Go(func() error {
		_, err := load(ctx, watchers, a.o.Seed, 0, length, nil, read)
		return err
	})
	loads.Go(func() (err error) {
		reservations, err = load(ctx, activeCallers, a.o.Seed, 0, length, nil, a.reserve)
		return err
	})
	err := loads.Wait()
	return reservations, err
}
