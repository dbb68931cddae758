package faults

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/testkit/txntest"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/test/isolation"
	"github.com/rocketcycle/rocketcycle/test/isolation/workload"
)

// clocks makes clocks jump by an hour in either direction: first in the processors of the isolation
// workload, and then in every process of a platform.
func clocks(t *testing.T) {
	t.Run("processors", clocksOfProcessors)
	t.Run("processes", clocksOfProcesses)
}

func clocksOfProcessors(t *testing.T) {
	var offset atomic.Int64
	tick := time.NewTicker(1500 * time.Millisecond)
	defer tick.Stop()
	stop := make(chan struct{})
	defer close(stop)
	go func() {
		for i := 0; ; i++ {
			select {
			case <-stop:
				return
			case <-tick.C:
				offset.Store(int64([]time.Duration{-time.Hour, 0, time.Hour, 0}[i%4]))
			}
		}
	}()
	h, stats, err := workload.Run(t.Context(), workload.Config{
		Stream: kafka.Config{Bootstrap: broker(t)}, Prefix: kafkatest.Name(t, "clocks"), Seed: *seed, Duration: *duration + 5*time.Second,
		Least: 100, Session: session, Disturb: 4 * time.Second,
		Now: func() time.Time { return time.Now().Add(time.Duration(offset.Load())) },
	})
	if err != nil {
		t.Error(err)
	}
	report, err := isolation.Check(h)
	if err != nil {
		t.Fatal(err)
	}
	if !report.Valid() {
		t.Error(report)
	}
	if report.OK < 100 {
		t.Errorf("%d operations succeeded", report.OK)
	}
	t.Logf("MEASURED clocks: %d ok, %d failed, %d unknown (%d of them seen); %d anomalies; %+v",
		report.OK, report.Failed, report.Unknown, report.Observed, len(report.Anomalies), stats)
}

// clocksOfProcesses first shifts the clocks of randomly chosen processes under load. It then shifts
// specific clocks, to check that deadlines and timers behave as docs/design/transactions.md#time describes.
func clocksOfProcesses(t *testing.T) {
	a := shared(t, allActive)
	var all []*clock
	start := func(name string, change func(*site)) *process {
		switch name {
		case "edge":
			return a.launch(name, edger, change)
		case "storage":
			return a.launch(name, storer, change)
		}
		return a.launch(name, processor, change)
	}
	running := map[string]*process{}
	for _, name := range []string{"edge", "processor-1", "processor-2", "storage"} {
		c, change := a.clocked()
		all = append(all, c)
		running[name] = start(name, change)
	}
	edgeClock, processors := all[0], all[1:3]
	edge := running["edge"]
	for _, p := range running {
		p.await()
	}
	l := startLoad(t, edge)
	l.succeed(30)
	rng := source(20)
	jumps := 0
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	during(t, *duration, func() {
		<-tick.C
		jumps++
		all[rng.IntN(len(all))].jump([]time.Duration{-time.Hour, 0, time.Hour}[rng.IntN(3)])
	})
	for _, c := range all {
		c.jump(0)
	}
	t.Logf("%d jumps; after the last operations succeed within %v", jumps, l.succeed(30).Round(10*time.Millisecond))
	l.stop()

	// Submit a transaction that is due in half an hour, by its processor's clock.
	ran := l.submitDelayed(a, 30*time.Minute)
	set := func(d time.Duration, clocks ...*clock) {
		t.Helper()
		for _, c := range clocks {
			c.jump(d)
		}
	}
	one := []step{{Concern: counter, Key: key(1), Command: commandEnter, Entry: "1"}}
	// want checks that a write returns the given status code. It tries every key, so that both
	// processors are covered.
	want := func(when string, code codes.Code) {
		t.Helper()
		for i := range perConcern {
			testkit.Eventually(t, when, func() error {
				steps := slices.Clone(one)
				steps[0].Key = key(i)
				o, err := l.do(clients, edge.connect(), steps)
				if err != nil {
					t.Fatal(err)
				}
				if got := status.Code(o.err); got != code {
					return fmt.Errorf("%v: %w", got, o.err)
				}
				if code != codes.OK && o.outcome != isolation.Failed {
					t.Errorf("%s: the outcome is unknown, want failed: %v", when, o.err)
				}
				return nil
			})
		}
	}
	waits := func(when string) {
		t.Helper()
		if err := ran(); err == nil {
			t.Errorf("%s: the delayed transaction has run too early", when)
		}
	}
	want("all clocks are right", codes.OK)
	waits("all clocks are right")
	set(-time.Hour, processors...)
	want("processors an hour behind", codes.OK)
	waits("processors an hour behind")
	set(0, processors...)
	set(time.Hour, edgeClock)
	want("the edge an hour ahead", codes.OK)
	set(-time.Hour, edgeClock)
	want("the edge an hour behind", codes.DeadlineExceeded)
	set(0, edgeClock)
	want("the edge is right again", codes.OK)
	waits("before the processors' clocks pass its time")
	set(time.Hour, processors...)
	want("processors an hour ahead", codes.DeadlineExceeded)
	testkit.Eventually(t, "the delayed transaction starts, half an hour late", ran)
	set(0, processors...)
	want("all clocks are right again", codes.OK)
	l.verify(a, 100, edge)
}

// submitDelayed submits an operation that is scheduled to run after the given delay. The returned
// function looks for the operation's effect in the change feed and, if the effect is there, records
// the operation as successful.
func (l *load) submitDelayed(a *arena, after time.Duration) (ran func() error) {
	l.t.Helper()
	cfg := a.site.platform()
	version, err := registry.Current(l.t.Context(), a.stream(), cfg.Names())
	if err != nil {
		l.t.Fatal(err)
	}
	producer, err := kafka.NewProducer(a.stream())
	if err != nil {
		l.t.Fatal(err)
	}
	defer producer.Close()
	client, err := txnsubmit.New(txnsubmit.Config{Router: topology.NewRouter(version.GetConfig()), Sender: txntest.Delayer{Next: producer}})
	if err != nil {
		l.t.Fatal(err)
	}
	o := l.begin([]step{{Concern: counter, Key: key(0), Command: commandEnter, Entry: "1"}})
	pending := l.recorder.Begin(clients+1, recorded(o)...)
	if _, err := client.Submit(txntest.StartingAt(l.t.Context(), time.Now().Add(after)), listOf(o.steps).Step); err != nil {
		l.t.Fatal(err)
	}
	return func() error {
		f, err := readFeed(l.t.Context(), a.stream(), a.site)
		if err != nil {
			l.t.Fatal(err)
		}
		if f.ops[o.number] == nil {
			return errors.New("it has not run yet")
		}
		return l.finish(o, pending, nil, nil)
	}
}
