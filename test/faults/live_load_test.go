package faults

import (
	"context"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	tellerv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/teller/proto/teller/v1"
)

// liveLoad has thousands of end users follow one hot account, with the default limits.
func liveLoad(t *testing.T) {
	t.Run("shared", func(t *testing.T) { shareRuns(t, 5000) })
	t.Run("distinct", func(t *testing.T) { writeUnderReruns(t, 2000) })
}

// shareRuns checks that a change causes one run per edge, however many subscribers its query has.
func shareRuns(t *testing.T, subscribers int) {
	a, signIn := tellerArena(t, func(*site) {})
	edges := []*process{a.launch("all", node.AllRoles()), a.launch("edge", edger)}
	hot := createHotAccount(t, edges[0])
	crowd, leave := gather(t, signIn, edges, subscribers, func(int) int32 { return 0 })
	defer leave()
	// Any run that the subscriptions have caused is over once everybody has seen a later change.
	crowd.await(hot)
	crowd.await(touch(t, edges[0].connect()))
	before := []int{liveRuns(edges[0]), liveRuns(edges[1])}
	const changes = 5
	var slowest time.Duration
	for range changes {
		slowest = max(slowest, crowd.await(touch(t, edges[0].connect())))
	}
	for i, edge := range edges {
		if runs := liveRuns(edge) - before[i]; runs != changes {
			t.Errorf("%s: %d changes have caused %d runs", edge.name, changes, runs)
		}
	}
	t.Logf("a change has reached %d subscribers within %v", subscribers, slowest.Round(time.Millisecond))
}

// writeUnderReruns measures how much the reruns of different queries slow down the writes to the account that they all
// read. It only logs the numbers, because they mean nothing on a busy machine.
func writeUnderReruns(t *testing.T, queries int) {
	a, signIn := tellerArena(t, func(*site) {})
	p := a.launch("all", node.AllRoles())
	createHotAccount(t, p)
	flood(t, p, 64, time.Second) // warms up
	for _, writers := range []int{1, 64, 512} {
		without := flood(t, p, writers, *duration/2)
		crowd, leave := gather(t, signIn, []*process{p}, queries, func(i int) int32 { return int32(i) })
		crowd.await(touch(t, p.connect()))
		runs := liveRuns(p)
		with := flood(t, p, writers, *duration/2)
		runs = liveRuns(p) - runs
		final := crowd.await(touch(t, p.connect()))
		leave()
		again := flood(t, p, writers, *duration/2)
		t.Logf("%d writers: %d writes before, %d with %d runs, and %d after, a ratio of %.2f; the final value took %v",
			writers, without, with, runs, again, 2*float64(with)/float64(without+again), final.Round(time.Millisecond))
	}
}

const hotAccount = "hot"

func createHotAccount(t *testing.T, edge *process) *tellerv1.Account {
	t.Helper()
	hot := &tellerv1.Account{Id: hotAccount}
	if _, err := tellerv1.NewTellerClient(edge.connect()).Write(t.Context(), &tellerv1.Changes{Put: []*tellerv1.Account{hot}}); err != nil {
		t.Fatal(err)
	}
	return hot
}

// touch changes the hot account, and returns it.
func touch(t *testing.T, conn grpc.ClientConnInterface) *tellerv1.Account {
	t.Helper()
	hot, err := tellerv1.NewTellerClient(conn).Touch(t.Context(), &tellerv1.Account{Id: hotAccount})
	if err != nil {
		t.Error(err)
	}
	return hot
}

// flood changes the hot account as often as some writers can, and returns the number of writes.
func flood(t *testing.T, edge *process, writers int, d time.Duration) int64 {
	var writes atomic.Int64
	var running sync.WaitGroup
	edge.share()
	for range writers {
		running.Go(func() {
			for end := time.Now().Add(d); time.Now().Before(end) && touch(t, edge.shared) != nil; {
				writes.Add(1)
			}
		})
	}
	running.Wait()
	return writes.Load()
}

var runsMetric = regexp.MustCompile(`(?m)^rkcy_live_query_runs_total(?:\{.*\})? (\d+)$`)

// liveRuns returns the number of runs of an edge's live queries.
func liveRuns(edge *process) int {
	edge.t.Helper()
	match := runsMetric.FindSubmatch(edge.scrape(edge.t.Context()))
	if match == nil {
		edge.t.Fatalf("%s does not report its runs", edge.name)
	}
	runs, _ := strconv.Atoi(string(match[1]))
	return runs
}

// audience holds the latest finding of each subscriber of the hot account.
type audience struct {
	t        *testing.T
	findings []atomic.Pointer[string]
}

// gather subscribes end users to the hot account. Those with the same tag have the same query. No subscription may end
// before leave is called.
func gather(
	t *testing.T, signIn func(context.Context, int) context.Context, edges []*process, n int, tag func(user int) int32,
) (_ audience, leave func()) {
	t.Helper()
	const perConnection = 25
	crowd := audience{t, make([]atomic.Pointer[string], n)}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for first := 0; first < n; first += perConnection {
		edge := edges[first/perConnection%len(edges)].await()
		conn, err := grpc.NewClient(edge.at.GRPC, grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		for user := first; user < min(first+perConnection, n); user++ {
			running.Go(func() {
				q := &tellerv1.Question{Kind: tellerv1.Question_ONE, Branches: []int32{0}, Id: hotAccount, Tag: tag(user)}
				err := followQuestion(signIn(ctx, user), conn, q, func(findings []string) bool {
					crowd.findings[user].Store(&findings[0])
					return true
				})
				if ctx.Err() == nil {
					t.Errorf("subscriber %d: %v", user, err)
					cancel()
				}
			})
		}
	}
	return crowd, func() {
		cancel()
		running.Wait()
	}
}

// await waits until every subscriber has a state of the hot account, and returns how long that has taken.
func (a audience) await(hot *tellerv1.Account) time.Duration {
	a.t.Helper()
	began, want := time.Now(), statement(hot)
	testkit.Until(a.t, "every subscriber has "+want, func() bool {
		for i := range a.findings {
			if got := a.findings[i].Load(); got == nil || *got != want {
				return a.t.Failed() // a subscription has ended
			}
		}
		return true
	})
	if a.t.Failed() {
		a.t.FailNow()
	}
	return time.Since(began)
}
