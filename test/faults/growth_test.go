package faults

import (
	"cmp"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/rocketcycle/rocketcycle/examples/shop/partner"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/test/internal/apps/sale"
)

// growth is the scenario in which a sale of eight events outgrows its default settings. While buyers hold and pay for
// seats, it declares a partition key, and goes to four partitions and then to two active processors. No call may fail.
// Afterwards, no transaction may leave its worker, and the workers must share the load.
func growth(t *testing.T) {
	events := strings.Fields("1 2 3 4 5 6 7 8")
	s := openStadium(t, events...)
	counters := s.sellSteadily(events)
	defer counters.close()
	s.awaitCalls(100)
	s.wantRefusal("these have no partition key: event, section,", "platform", "update", "--set", "active_processors=2")

	// The releases run side by side, first under the old configuration and then under the new one.
	s.byEvent = true
	s.replace(s.active())
	s.run("platform", "update")
	s.awaitCalls(100)
	s.replace(s.active())

	settings := "concerns:\n"
	for _, c := range sale.Application(partner.Client{}).Concerns {
		settings += fmt.Sprintf("  - {name: %s, partitions: 4}\n", c.Name)
	}
	s.publish(settings)
	s.byEvent = false
	s.wantRefusal("the partition key of event cannot be changed", "run", "--role", "process")
	s.byEvent = true

	s.publish("active_processors: 2\n")
	testkit.Eventually(t, "both processors are active", func() error {
		for i := range s.running {
			if owned, err := s.metric(i, "rkcy_partitions_owned{"); err != nil || owned == 0 {
				return cmp.Or(err, fmt.Errorf("process %d owns no partition", i))
			}
		}
		return nil
	})
	s.awaitCalls(200)
	counters.awaitRunning(t) // a transaction that has met the takeover may still hop

	const hops, commits = "rkcy_hops_total ", `rkcy_transactions_total{code="OK"`
	hopsBefore, commitsBefore := s.counters(hops), s.counters(commits)
	s.awaitCalls(600)
	hopsAfter, commitsAfter := s.counters(hops), s.counters(commits)
	first, second := commitsAfter[0]-commitsBefore[0], commitsAfter[1]-commitsBefore[1]
	t.Logf("the workers have committed %v and %v transactions", first, second)
	if min(first, second) == 0 || min(first, second) < 0.35*(first+second) {
		t.Error("each worker should commit at least 35%")
	}
	if hopsAfter != hopsBefore {
		t.Errorf("the hops of the workers have grown from %v to %v", hopsBefore, hopsAfter)
	}
	counters.close()
	s.awaitCalls(0)
	s.audit()
	s.verify()
}

// ticketCounters each serve one buyer after another.
type ticketCounters struct {
	// next numbers the buyers' requests, of which there are total.
	next  atomic.Int64
	total int
	// served counts the finished requests of each counter.
	served  [64]atomic.Int64
	serving sync.WaitGroup
}

// awaitRunning waits until the buyers who are at a counter now have left.
func (c *ticketCounters) awaitRunning(t *testing.T) {
	t.Helper()
	var before []int64
	for i := range c.served {
		before = append(before, c.served[i].Load())
	}
	for i, n := range before {
		testkit.Until(t, "each counter finishes its sale", func() bool { return c.served[i].Load() > n })
	}
}

// close admits no further buyers, and waits for the others.
func (c *ticketCounters) close() {
	c.next.Store(int64(c.total))
	c.serving.Wait()
}

// sellSteadily starts buyers who hold and pay for seats. There are enough of them for seven minutes at the pace of the
// payments, and they take about two thirds of the seats.
func (s *stadium) sellSteadily(events []string) *ticketCounters {
	// Each event has its own buyers, because the audit applies the limit per person to the whole stadium.
	requests := make([][]sale.Request, len(events))
	for i, event := range events {
		var err error
		requests[i], err = sale.Requests(s.tokens, event+" ", sale.Seats/len(events)/sale.MaxTickets, source(0))
		if err != nil {
			s.t.Fatal(err)
		}
	}
	c := &ticketCounters{total: len(events) * len(requests[0])}
	for counter := range c.served {
		c.serving.Go(func() {
			conn := s.clients[counter%len(s.clients)]
			for i := int(c.next.Add(1)); i < c.total; i = int(c.next.Add(1)) {
				r := requests[i%len(events)][i/len(events)]
				r.Event = events[i%len(events)]
				// Both releases share one .proto file, so its methods lack the option from which the client would take this.
				ctx := client.WithPartitionKey(s.t.Context(), r.Event)
				if order := s.crowd.Hold(ctx, conn, r); order != nil {
					s.crowd.Checkout(ctx, conn, r, order)
				}
				c.served[counter].Add(1)
			}
		})
	}
	return c
}

// awaitCalls waits until n further calls have been answered. It fails the test if any call so far was not.
func (s *stadium) awaitCalls(n int) {
	s.t.Helper()
	want := s.crowd.Tally().Answered() + n
	testkit.Until(s.t, "the buyers get answers", func() bool {
		tally := s.crowd.Tally()
		if tally.Unanswered() > 0 {
			s.t.Fatalf("some calls were not answered: %+v", tally)
		}
		return tally.Answered() >= want
	})
}

// replace restarts a process with the current release.
func (s *stadium) replace(i int) {
	s.t.Helper()
	stopDuringBurst(s.running[i])
	s.launch(i)
	s.awaitCalls(100)
}

// publish adds settings to the platform file, and publishes it.
func (s *stadium) publish(settings string) {
	s.t.Helper()
	text, err := os.ReadFile(s.file)
	if err == nil {
		err = os.WriteFile(s.file, append(text, settings...), 0o600)
	}
	if err != nil {
		s.t.Fatal(err)
	}
	// A repartitioning gives up if it does not fit into the processors' pause, whose length is fixed. That is a failure
	// unless other programs have taken the machine during that very attempt.
	testkit.Eventually(s.t, "an update has enough CPU time for its pause", func() error {
		others := measureOthers()
		out, err := s.command("platform", "update").CombinedOutput()
		taken := others()
		excused := taken > busyPercent && strings.Contains(string(out), "nothing was changed, try again: processors pause for at most")
		report := fmt.Sprintf("platform update, while other programs took %d%% of the CPU time: %v\n%s", taken, err, out)
		if err != nil && !excused {
			s.t.Fatal(report)
		}
		s.t.Log(report)
		s.awaitCalls(100)
		return err
	})
}

// wantRefusal runs a command, which must fail with the given reason.
func (s *stadium) wantRefusal(reason string, args ...string) {
	s.t.Helper()
	if out, err := s.command(args...).CombinedOutput(); err == nil || !strings.Contains(string(out), reason) {
		s.t.Fatalf("%v: %v; want an error with %q\n%s", args, err, reason, out)
	}
}

// counters returns a metric of both processes.
func (s *stadium) counters(prefix string) (values [2]float64) {
	s.t.Helper()
	for i := range values {
		var err error
		values[i], err = s.metric(i, prefix)
		if err != nil {
			s.t.Fatal(err)
		}
	}
	return values
}
