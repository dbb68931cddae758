package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	costsv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/costs/proto/costs/v1"
)

// costCell is what one operation has cost at one size. The values are per unit, such as a step or a row.
type costCell struct {
	Operation string  `json:"operation"`
	Size      int     `json:"size"`
	CPU       cpuCost `json:"cpu_us"`
	LogBytes  float64 `json:"log_bytes"`
	WALBytes  float64 `json:"wal_bytes"`
	// ReceivedBytes is what the callers have read from their connections.
	ReceivedBytes float64 `json:"received_bytes"`
}

// costSite is a platform on which the "costs" workload measures its operations at one size.
type costSite struct {
	*deployment
	client costsv1.CostsClient
	tokens *devtoken.Issuer
	// scale is 1 for the small sizes, and 10 for the large ones.
	scale int
	// segments is the state of deployment.segmentBytes.
	segments map[string]int64
}

// The numbers of rows of a costSite. That of the scores is multiplied by its scale.
const (
	costCounters = 2000
	costInvoices = 20_000
	costScores   = 10_000
	costMembers  = 2600
)

// insertCostRows fills the tables. $1 is the number of scores, whose points are all different.
var insertCostRows = fmt.Sprintf(`WITH
counters AS (INSERT INTO counter (id, value, rkcy_version, rkcy_time) SELECT i, 0, 1, now() FROM generate_series(0, %d) i),
invoices AS (INSERT INTO invoice (id, amount, rkcy_version, rkcy_time) SELECT i, 1, 1, now() FROM generate_series(0, %d) i),
members AS (INSERT INTO member (club, "user", role, rkcy_version, rkcy_time)
	SELECT 'club', 'user' || i, 0, 1, now() FROM generate_series(0, %d) i),
notices AS (INSERT INTO notice (id, club, text, rkcy_version, rkcy_time) VALUES ('welcome', 'club', 'Welcome!', 1, now()))
INSERT INTO score (id, board, points, games, rkcy_version, rkcy_time)
SELECT i, '%s', 10 * i, 0, 1, now() FROM generate_series(0, $1::bigint - 1) i`, costCounters-1, costInvoices-1, costMembers-1, leaderboard)

// costs measures single features at two sizes, ten times apart. A cost that follows the work is the same at both.
func (r *runner) costs(ctx context.Context) error {
	if r.at.kind != brokerKafka {
		return errors.New("the workload reads the sizes of Apache Kafka's files; run it with -broker kafka")
	}
	for _, scale := range []int{1, 10} {
		if err := r.costsAt(ctx, scale); err != nil {
			return err
		}
	}
	return nil
}

func (r *runner) costsAt(ctx context.Context, scale int) (err error) {
	s := &costSite{scale: scale, segments: map[string]int64{}}
	keyFile := filepath.Join(r.dir, "token.key")
	s.tokens, err = devtoken.LoadOrCreate(keyFile)
	if err != nil {
		return err
	}
	data := dataset{app: appCosts, rows: costScores * scale, insert: insertCostRows}
	s.deployment, err = r.deploy(ctx, fmt.Sprint(wlCosts, "-", scale), data, func(c *nodeConfig) { c.TokenKey = keyFile })
	if err != nil {
		return err
	}
	defer s.close(&err)
	if err := s.buildIndex(ctx); err != nil {
		return err
	}
	// One operation that fails leaves the others worth measuring.
	for _, measure := range []func(context.Context) error{
		s.writeThroughEachInterface, s.readInFunction, s.runSagas, s.readGenerated, s.changeLargeInstance, s.moveInIndex, s.loadFile,
		s.changeLiveQuery, s.joinSharedQuery, s.writeBesideLists,
	} {
		err = errors.Join(err, measure(ctx))
	}
	return err
}

// times returns how often to repeat an operation. A smoke test does less.
func (s *costSite) times(n int) int { return choose(s.o.Quick, n/10, n) }

// costCounts holds all that a costSite has used so far.
type costCounts struct {
	counters
	log, wal int64
}

func (s *costSite) count(ctx context.Context) (c costCounts, err error) {
	c.counters, err = s.readCounters(ctx)
	if err != nil {
		return c, err
	}
	c.log = s.segmentBytes(s.segments)
	return c, s.db.QueryRow(ctx, "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint").Scan(&c.wal)
}

// countWhenQuiet waits until the work that earlier operations have deferred, such as their history and their vacuum, is done.
func (s *costSite) countWhenQuiet(ctx context.Context) (c costCounts, err error) {
	const idleBytes = 20_000 // per second, for checkpoints and cuts
	if _, err := s.db.Exec(ctx, "VACUUM"); err != nil {
		return c, err
	}
	err = poll(ctx, "the platform is idle", func() (bool, error) {
		earlier, err := s.count(ctx)
		if err != nil {
			return false, err
		}
		sleep(ctx, time.Second)
		c, err = s.count(ctx)
		return c.log-earlier.log < idleBytes && c.wal-earlier.wal < idleBytes, err
	})
	return c, err
}

// cost calls run, which must do the given number of units of an operation. The cost counts until the database has caught up.
func (s *costSite) cost(ctx context.Context, operation string, size, units int, run func() error) error {
	before, err := s.countWhenQuiet(ctx)
	if err != nil {
		return err
	}
	received := bytesRead()
	if err := run(); err != nil {
		return fmt.Errorf("%s, at size %d: %w", operation, size, err)
	}
	received = bytesRead() - received
	if err := s.awaitDatabase(ctx); err != nil {
		return err
	}
	after, err := s.count(ctx)
	if err != nil {
		return err
	}
	per := func(n int64) float64 { return float64(n) / float64(units) }
	c := costCell{
		Operation: operation, Size: size, CPU: after.since(before.counters, float64(units)),
		LogBytes: per(after.log - before.log), WALBytes: per(after.wal - before.wal), ReceivedBytes: per(received),
	}
	s.result.Costs = append(s.result.Costs, c)
	logf("%-70s %7d: CPU %.0f µs, log %.0f bytes, WAL %.0f, received %.0f",
		operation, size, c.CPU.servers(), c.LogBytes, c.WALBytes, c.ReceivedBytes)
	return nil
}

// awaitDatabase waits until the database has all acknowledged changes, as a linearizable list does.
func (s *costSite) awaitDatabase(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	_, err := s.conns[0].List(ctx, &edgev1.ListRequest{
		Concern: costsv1.NoticeConcern, Consistency: edgev1.Consistency_CONSISTENCY_LINEARIZABLE,
	})
	return err
}
