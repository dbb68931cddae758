package isolation_test

import (
	"flag"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint/failpointtest"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/test/isolation"
	"github.com/rocketcycle/rocketcycle/test/isolation/workload"
)

var (
	seed     = flag.Uint64("seed", uint64(time.Now().UnixNano()), "random seed for the workload")
	duration = flag.Duration("duration", 0, "how long the workload runs (default 12s, or 4s with -short)")
	disturb  = flag.Duration("disturb", 0, "interval between faults (default 2s, or 4s on Apache Kafka)")
	keep     = flag.String("history", "", "write the history of the workload to this file")
)

func TestMain(m *testing.M) {
	workload.Child()
	os.Exit(platformtest.Main(m))
}

// Negative control: with locks disabled, the checker must find an anomaly.
func TestMissingLocksAreDetected(t *testing.T) {
	if testing.Short() {
		t.Skip("a negative control that runs two platforms at full speed")
	}
	failpointtest.Disable(failpoint.Locks)
	defer failpointtest.Reset()
	t.Run("lists", func(t *testing.T) { findAnomaly(t, workload.Config{Mix: workload.Lists}) })
	t.Run("ranges", func(t *testing.T) { findAnomaly(t, workload.Config{Mix: workload.Ranges}) })
	t.Run("programs", func(t *testing.T) { findAnomaly(t, workload.Config{Mix: workload.Programs}) })
}

// Negative control: a read that joins a run in flight can miss a write that was acknowledged before the read began.
func TestJoiningRunThatHasBegunIsDetected(t *testing.T) {
	if testing.Short() {
		t.Skip("a negative control that runs a platform at full speed")
	}
	failpointtest.Disable(failpoint.SharedFirstRun)
	defer failpointtest.Reset()
	findAnomaly(t, workload.Config{Mix: workload.Lists, SharedReads: true})
}

func findAnomaly(t *testing.T, cfg workload.Config) {
	t.Helper()
	for seed := range uint64(5) {
		cfg.Stream, cfg.Prefix = kafkatest.Config(t), kafkatest.Name(t, "without")
		cfg.Seed, cfg.Duration, cfg.Least = seed, 3*time.Second, 100
		h, stats, err := workload.Run(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		report, err := isolation.Check(h)
		if err != nil {
			t.Fatal(err)
		}
		if report.OK < 100 {
			t.Fatalf("only %d operations succeeded: %+v", report.OK, stats)
		}
		if !report.Valid() {
			t.Logf("seed %d: %d operations, found %v", seed, report.OK, report.Kinds())
			return
		}
	}
	t.Error("no anomaly was found with the mechanism disabled")
}

// The history of a platform under load must be strictly serializable, even while partitions move
// and processors are killed.
func TestWorkload(t *testing.T) {
	t.Run("direct", func(t *testing.T) { checkWorkload(t, false) })
	t.Run("log", func(t *testing.T) {
		if testing.Short() {
			t.Skip("a second platform at full speed")
		}
		checkWorkload(t, true)
	})
}

func checkWorkload(t *testing.T, logRouting bool) {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	if *duration == 0 {
		*duration = 12 * time.Second
		if testing.Short() {
			*duration = 4 * time.Second
		}
	}
	if *disturb == 0 {
		*disturb = 2 * time.Second
		if os.Getenv(kafkatest.EnvKafka) != "" {
			*disturb = 4 * time.Second
		}
	}
	t.Logf("-seed=%d", *seed)
	h, stats, err := workload.Run(t.Context(), workload.Config{
		Stream: kafkatest.Config(t), Prefix: kafkatest.Name(t, "isolation"), Seed: *seed, Duration: *duration,
		Least: least(), LogRouting: logRouting, LeasedReads: true, SharedReads: true,
		Child: self, Disturb: *disturb, Slots: []int{4, 2}[*seed%2], // with two slots, one processor is a standby
	})
	if *keep != "" {
		write(t, h)
	}
	if err != nil {
		t.Error(err) // continue, because the history may show the cause
	}
	start := time.Now()
	report, err := isolation.Check(h)
	if err != nil {
		t.Fatal(err)
	}
	linear := isolation.Linearizable(h, 5*time.Second)
	t.Logf("%+v, checked in %v", stats, time.Since(start))
	t.Log(report)
	t.Log(linear)
	if !report.Valid() || !linear.Valid() {
		t.Error("the history has anomalies; see the reports above")
	}
	// A run proves nothing if too few instances were checked or too little happened.
	if len(linear.Undecided) > linear.Objects/4 {
		t.Errorf("%d of %d instances were not decided", len(linear.Undecided), linear.Objects)
	}
	if report.OK-stats.Leased-stats.SharedReads < least() || report.Edges < least() {
		t.Errorf("too little activity: %d operations and %d dependencies in %v", report.OK, report.Edges, *duration)
	}
	if stats.Kills == 0 || stats.Moves == 0 || stats.Engine.LockWaits == 0 || stats.Engine.Markers == 0 || stats.Engine.Replays == 0 {
		t.Errorf("the run lacks faults, conflicts or replays: %+v", stats)
	}
	if stats.Leased == 0 {
		t.Errorf("no read was served under a lease: %+v", stats)
	}
	if stats.SharedRuns == 0 {
		t.Errorf("no run was shared: %+v", stats)
	}
	if stats.Engine.Hops == 0 {
		t.Errorf("no transaction has crossed workers: %+v", stats)
	}
	if logRouting && stats.Engine.Relayed > 0 {
		t.Errorf("%d messages have bypassed the log: %+v", stats.Engine.Relayed, stats)
	}
	// The clients record these errors as failed or unknown operations, which the checker accepts.
	if stats.Engine.Mismatches > 0 || stats.Engine.Ended[errcode.Internal] > 0 {
		t.Errorf("a deterministic function has diverged or failed unexpectedly: %+v", stats)
	}
}

// Functions that read an instance and later write it conflict when they upgrade their shared locks. Each must
// nevertheless commit after at most one restart, and no client may commit far less often than the others.
func TestReadThenWriteOnHotInstanceDoesNotStarve(t *testing.T) {
	const clients = 12
	length := 4 * time.Second
	if testing.Short() {
		length = time.Second
	}
	t.Logf("-seed=%d", *seed)
	h, stats, err := workload.Run(t.Context(), workload.Config{
		Stream: kafkatest.Config(t), Prefix: kafkatest.Name(t, "hot"), Seed: *seed, Mix: workload.HotRegister,
		Clients: clients, Duration: length, Least: 20 * clients, Session: 10 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	report, err := isolation.Check(h)
	if err != nil {
		t.Fatal(err)
	}
	if !report.Valid() || report.Failed+report.Unknown > 0 {
		t.Error(report)
	}
	commits := make([]int, clients)
	for _, op := range h {
		if op.Client < clients && op.Outcome == isolation.OK {
			commits[op.Client]++
		}
	}
	t.Logf("commits by client: %v; %d restarts", commits, stats.Engine.Restarts)
	if slices.Min(commits) <= slices.Max(commits)/4 {
		t.Errorf("a client starves; commits by client: %v", commits)
	}
	if stats.Engine.Restarts > uint64(len(h)) {
		t.Errorf("%d transactions restarted %d times, want at most once each", len(h), stats.Engine.Restarts)
	}
	if stats.Engine.LockWaits == 0 || stats.Engine.Replays == 0 {
		t.Errorf("the run lacks conflicts or replays: %+v", stats)
	}
}

// least returns the minimum number of operations, and of dependencies, for a meaningful run.
func least() int { return max(10*int(duration.Seconds()), 120) }

func write(t *testing.T, h isolation.History) {
	t.Helper()
	f, err := os.Create(*keep)
	if err != nil {
		t.Fatal(err)
	}
	if err := h.Write(f); err != nil {
		t.Error(err)
	}
	if err := f.Close(); err != nil {
		t.Error(err)
	}
}
