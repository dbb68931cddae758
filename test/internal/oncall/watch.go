// Package oncall checks that an operator would learn of every outage that clients see. The fault suite and the drills
// use it in every scenario.
//
// A Watch works in rounds of five seconds. In each, it counts the failed requests of the test's clients, and scrapes
// the metrics of all processes. While requests are failing, it also runs status. When the test ends, each outage must
// have been noticed:
//
//   - after 8 rounds, status has failed, and an alert that pages has been pending or firing;
//   - after 16 rounds, such an alert has fired.
//
// The alerts are those that the project ships, evaluated by promtool. The limits count rounds, which a slow machine
// stretches along with everything else. The package judges requests by itself, and shares no code with the edge's
// own detection.
package oncall

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os/exec"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

const (
	// interval is the minimum length of a round. It is the scrape interval of the shipped configuration.
	interval = 5 * time.Second
	// noticeRounds and pageRounds are the limits in the package comment.
	noticeRounds, pageRounds = 8, 16
	// fairTimeout is the shortest timeout with which a failure is not the client's own fault.
	fairTimeout = time.Second
	// statusTimeout limits one run of status.
	statusTimeout = 30 * time.Second
)

// round is what happened in one interval.
type round struct {
	// served and failed count the requests that have ended, and waiting those that were still running.
	served, failed, waiting int
	// red is set if a run of status that began in the round has failed.
	red bool
	// failure is the last error among the failed requests. checked is how long that run of status took.
	failure error
	checked time.Duration
	// samples maps each series that the rules use to its value.
	samples map[string]string
}

// Watch observes one platform. It is safe for concurrent use.
type Watch struct {
	t     testing.TB
	rules rules

	mu      sync.Mutex
	status  func(context.Context) error
	targets []func() string
	current round
	rounds  []round
}

// Start returns a Watch that runs until the test ends, and then fails it if an outage went unnoticed.
func Start(t testing.TB) *Watch {
	t.Helper()
	w := &Watch{t: t, rules: shippedRules(t)}
	var running sync.WaitGroup
	failing := make(chan struct{})
	running.Go(func() { w.observe(t.Context(), failing) })
	running.Go(func() { w.runStatus(t.Context(), failing) })
	t.Cleanup(func() {
		running.Wait()
		for _, o := range outages(w.rounds) {
			if rounds := o.end - o.begin; rounds >= noticeRounds/2 {
				t.Logf("oncall: requests failed for %d rounds of %v, from round %d", rounds, interval, o.begin)
			}
		}
		if err := judge(w.rounds, w.rules); errors.Is(err, exec.ErrNotFound) {
			t.Logf("the alerts were not checked: %v", err)
		} else if err != nil {
			t.Errorf("%v%s", err, describe(w.rounds))
		}
	})
	return w
}

// SetStatus sets the function that runs status, and returns an error if it is red.
func (w *Watch) SetStatus(run func(context.Context) error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.status = run
}

// Run runs a status command, and returns an error with its output if it fails.
func Run(cmd *exec.Cmd) error {
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// Scrape adds a process. addr returns the address of its metrics, or "" while it has none.
func (w *Watch) Scrape(addr func() string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.targets = append(w.targets, addr)
}

// DialOption makes the Watch see the unary calls of a connection. w may be nil.
func (w *Watch) DialOption() grpc.DialOption {
	if w == nil {
		return grpc.EmptyDialOption{}
	}
	return grpc.WithChainUnaryInterceptor(
		func(
			ctx context.Context, method string, in, out any, c *grpc.ClientConn, next grpc.UnaryInvoker,
			options ...grpc.CallOption,
		) error {
			return w.count(ctx, func() error { return next(ctx, method, in, out, c, options...) })
		})
}

// Conn is like DialOption for a client that already exists.
func (w *Watch) Conn(c grpc.ClientConnInterface) grpc.ClientConnInterface {
	if w == nil {
		return c
	}
	return watchedConn{c, w}
}

type watchedConn struct {
	grpc.ClientConnInterface
	watch *Watch
}

// Invoke implements grpc.ClientConnInterface.
func (c watchedConn) Invoke(ctx context.Context, method string, in, out any, options ...grpc.CallOption) error {
	return c.watch.count(ctx, func() error { return c.ClientConnInterface.Invoke(ctx, method, in, out, options...) })
}

func (w *Watch) count(ctx context.Context, call func() error) error {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < fairTimeout {
		return call()
	}
	w.mu.Lock()
	w.current.waiting++
	w.mu.Unlock()
	err := call()
	failed := isFailure(err)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.current.waiting--
	if failed {
		w.current.failed++
		w.current.failure = err
	} else {
		w.current.served++
	}
	return err
}

// isFailure reports whether a client would blame the platform for err.
func isFailure(err error) bool {
	switch st := status.Convert(err); st.Code() {
	case codes.Unavailable, codes.DeadlineExceeded, codes.ResourceExhausted, codes.Internal, codes.DataLoss, codes.Unknown:
		return !outcome.IsFinal(st)
	default:
		return false
	}
}

// observe records the rounds, and signals after each one that is part of an outage.
func (w *Watch) observe(ctx context.Context, failing chan<- struct{}) {
	defer close(failing)
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(interval):
		}
		w.mu.Lock()
		targets := slices.Clone(w.targets)
		w.mu.Unlock()
		samples := w.rules.scrape(ctx, targets)
		if ctx.Err() != nil {
			return
		}
		w.mu.Lock()
		w.current.samples = samples
		w.rounds, w.current = append(w.rounds, w.current), round{waiting: w.current.waiting}
		all := outages(w.rounds)
		// Most outages are too short to be judged, and status costs more than a round of requests.
		lasting := len(all) > 0 && all[len(all)-1].end == len(w.rounds) && len(w.rounds)-all[len(all)-1].begin > 2
		w.mu.Unlock()
		if lasting {
			select {
			case failing <- struct{}{}:
			default: // status is still running
			}
		}
	}
}

// runStatus runs status after each signal. The last run may outlast the test, whose cleanup must not turn it red.
func (w *Watch) runStatus(ctx context.Context, failing <-chan struct{}) {
	for range failing {
		w.mu.Lock()
		run, at := w.status, len(w.rounds)-1
		w.mu.Unlock()
		limited, cancel := context.WithTimeout(ctx, statusTimeout)
		began := time.Now()
		red := run(limited) != nil && ctx.Err() == nil
		cancel()
		w.mu.Lock()
		w.rounds[at].red, w.rounds[at].checked = red, time.Since(began)
		w.mu.Unlock()
	}
}

// Failing returns the number of rounds for which requests have been failing.
func (w *Watch) Failing() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	if all := outages(w.rounds); len(all) > 0 && all[len(all)-1].end == len(w.rounds) {
		return len(w.rounds) - all[len(all)-1].begin
	}
	return 0
}

// Paging returns the alerts that page, and that were firing or pending in the latest round. An alert for a problem is
// named by its reason. Paging skips the test if promtool is missing.
func (w *Watch) Paging() (firing, pending []string) {
	w.t.Helper()
	return w.pages(1)
}

// Paged is like Paging, but returns the alerts that have fired at any time.
func (w *Watch) Paged() []string {
	w.t.Helper()
	firing, _ := w.pages(math.MaxInt)
	return firing
}

// AwaitQuiet waits until no alert that pages has been firing or pending for long enough that the processes have checked
// the platform again.
func (w *Watch) AwaitQuiet() {
	w.t.Helper()
	const rounds = 3
	time.Sleep(rounds * interval)
	testkit.Eventually(w.t, "nothing pages", func() error {
		time.Sleep(interval)
		if firing, pending := w.pages(rounds); len(firing)+len(pending) > 0 {
			return fmt.Errorf("firing: %v; pending: %v", firing, pending)
		}
		return nil
	})
}

// pages evaluates the rules for the last n rounds.
func (w *Watch) pages(n int) (firing, pending []string) {
	w.t.Helper()
	w.mu.Lock()
	rounds := slices.Clone(w.rounds)
	w.mu.Unlock()
	if len(rounds) == 0 {
		return nil, nil
	}
	firing, pending, err := w.rules.evaluate(rounds, span{max(len(rounds)-n, 0), len(rounds)})
	if errors.Is(err, exec.ErrNotFound) {
		w.t.Skip(err)
	} else if err != nil {
		w.t.Fatal(err)
	}
	return firing, pending
}
