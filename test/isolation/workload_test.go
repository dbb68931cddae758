package isolation_test

import (
	"flag"
	"os"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/kafka/kafkatest"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/test/isolation"
	"github.com/rocketcycle/rocketcycle/test/isolation/workload"
)

var (
	seed     = flag.Uint64("seed", uint64(time.Now().UnixNano()), "random seed for the workload")
	duration = flag.Duration("duration", 12*time.Second, "how long the workload runs")
	disturb  = flag.Duration("disturb", 0, "interval between faults (default 2s, or 4s on Apache Kafka)")
	keep     = flag.String("history", "", "write the history of the workload to this file")
)

func TestMain(m *testing.M) {
	workload.Child()
	os.Exit(platformtest.Main(m))
}

// Negative control: with locks disabled, the checker must find an anomaly.
func TestMissingLocksAreDetected(t *testing.T) {
	failpoint.Disable(failpoint.Locks)
	defer failpoint.Reset()
	for seed := range uint64(5) {
		h, stats, err := workload.Run(t.Context(), workload.Config{
			Stream: kafkatest.Config(t), Prefix: kafkatest.Name("without"), Seed: seed, Duration: 3 * time.Second,
		})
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
	t.Error("no anomaly was found with locks disabled")
}

// The history of a platform under load must be strictly serializable, even while partitions move
// and processors are killed.
func TestWorkload(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	if *disturb == 0 {
		*disturb = 2 * time.Second
		if os.Getenv(kafkatest.EnvKafka) != "" {
			*disturb = 4 * time.Second
		}
	}
	t.Logf("-seed=%d", *seed)
	h, stats, err := workload.Run(t.Context(), workload.Config{
		Stream: kafkatest.Config(t), Prefix: kafkatest.Name("isolation"), Seed: *seed, Duration: *duration,
		Least: least(),
		Child: self, Disturb: *disturb, Cooperative: *seed%2 == 1,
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
	if report.OK < least() || report.Edges < least() {
		t.Errorf("too little activity: %d operations and %d dependencies in %v", report.OK, report.Edges, *duration)
	}
	if stats.Kills == 0 || stats.Moves == 0 || stats.Engine.LockWaits == 0 || stats.Engine.Markers == 0 {
		t.Errorf("the run lacks faults or conflicts: %+v", stats)
	}
}

// least returns the minimum number of operations, and of dependencies, for a meaningful run.
func least() int { return 10 * int(duration.Seconds()) }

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
