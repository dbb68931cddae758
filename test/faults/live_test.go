package faults

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	tellerv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/teller/proto/teller/v1"
)

// liveQueries compares live queries with a model under random writes, while edges and processors are killed.
func liveQueries(t *testing.T) {
	t.Run("one-worker", func(t *testing.T) { killUnderLiveQueries(t, 1) })
	t.Run("two-workers", func(t *testing.T) { killUnderLiveQueries(t, 2) })
	t.Run("shared", func(t *testing.T) { shareRuns(t, 50) })
}

func killUnderLiveQueries(t *testing.T, workers int) {
	// After this failpoint, only the next owner can send the changes of the last batch.
	file := filepath.Join(t.TempDir(), "trap")
	text, _ := json.Marshal(trap{KillAt: map[failpoint.Name]int{failpoint.CommitAfter: 3}})
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}
	l := startLiveCheck(t, workers, patience, func(s *site) { s.Trap = file })
	if workers > 1 {
		l.arena.awaitCrossing()
	}
	rng, rounds := source(1), 0
	for end := time.Now().Add(*duration); rounds == 0 || time.Now().Before(end); rounds++ {
		l.awaitBursts(5 + rng.IntN(10))
		i := rng.IntN(len(l.edges))
		l.conns[i].Store(l.conns[1-i].Load()) // as a load balancer would, or the retries would look like an outage
		l.edges[i].kill()
		l.edges[i] = l.arena.launch("edge", edger)
		l.conns[i].Store(l.edges[i].connect())

		l.awaitBursts(5 + rng.IntN(10))
		i = rng.IntN(workers)
		victim := l.processors[i].await()
		if rounds%2 == 0 {
			victim.signal(syscall.SIGUSR2)
			l.await("the trap fires", func() bool { return victim.firedAt(failpoint.CommitAfter) == nil })
		}
		victim.kill()
		l.processors[i] = l.arena.launch("processor", processor)
	}
	l.awaitBursts(20)
	if err := l.stop(); err != nil {
		t.Fatal(err)
	}
	t.Logf("%d kills, %d bursts of writes, %d subscriptions, %d events, of which %d are errors",
		2*rounds, l.bursts.Load(), l.subscriptions.Load(), l.events.Load(), l.failures.Load())
	l.arena.verifyDatabase()
}

// liveUnguarded is the negative control of liveQueries.
func liveUnguarded(t *testing.T) {
	for _, c := range []struct {
		off     failpoint.Switch
		workers int
		want    string
	}{
		// Without locks, a run can also find an entry whose account is gone.
		{failpoint.Locks, 2, tornValue + "|" + oldValue + "|" + staleValue + "|DataLoss"},
		{failpoint.LiveFirstRun, 1, oldValue},
		{failpoint.LiveAbsence, 1, staleValue},
	} {
		t.Run("without-"+string(c.off), func(t *testing.T) {
			limit := patience
			if c.want == staleValue { // it would always take that long
				limit = 10 * time.Second
			}
			l := startLiveCheck(t, c.workers, limit, func(s *site) { s.Off = []failpoint.Switch{c.off} })
			within(patience, func() bool { return l.violation() != nil })
			err := l.stop()
			if err == nil || !regexp.MustCompile(c.want).MatchString(err.Error()) {
				t.Fatalf("got %v, want %q", err, c.want)
			}
			t.Logf("as expected, after %d bursts: %v", l.bursts.Load(), err)
		})
	}
}

// tellerArena returns an arena for the teller application, and a function that signs in an end user.
func tellerArena(t *testing.T, change func(*site)) (_ *arena, signIn func(ctx context.Context, user int) context.Context) {
	t.Helper()
	key := filepath.Join(t.TempDir(), "token.key")
	tokens, err := devtoken.LoadOrCreate(key)
	if err != nil {
		t.Fatal(err)
	}
	a := shared(t, change, func(s *site) { s.Teller, s.TokenKey = true, key })
	return a, func(ctx context.Context, user int) context.Context {
		token, err := tokens.Token(auth.Principal{Name: fmt.Sprint("user-", user)})
		if err != nil {
			t.Error(err)
		}
		return metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+token)
	}
}

// followQuestion passes the findings of each event to take, until that returns false or the stream fails. An error of
// the function is a finding too. It uses no client library, because that would hide resubscriptions and repeated events.
func followQuestion(ctx context.Context, conn *grpc.ClientConn, q *tellerv1.Question, take func(findings []string) (more bool)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	request, err := proto.Marshal(q)
	if err != nil {
		return err
	}
	stream, err := edgev1.NewPushServiceClient(conn).SubscribeQuery(ctx,
		&edgev1.SubscribeQueryRequest{Service: tellerv1.Teller_ServiceDesc.ServiceName, Method: "Ask", Request: request})
	if err != nil {
		return err
	}
	for {
		event, err := stream.Recv()
		if err != nil {
			return err
		}
		answer := &tellerv1.Answer{}
		switch failure := status.FromProto(event.GetError()); {
		case event.GetHeartbeat():
			continue
		case failure.Code() == codes.NotFound: // the platform chooses the text
			answer.Findings = []string{failure.Code().String()}
		case failure.Code() != codes.OK:
			answer.Findings = []string{fmt.Sprint(failure.Code(), ": ", failure.Message())}
		default:
			if err := event.GetResponse().UnmarshalTo(answer); err != nil {
				return err
			}
		}
		if !take(answer.GetFindings()) {
			return nil
		}
	}
}

// liveCheck writes to each branch in short bursts, and compares every event of its subscribers with the model. After each
// burst, it waits until they all have the final value, so that no later write can hide a missed change.
type liveCheck struct {
	t     *testing.T
	arena *arena
	// edges and processors belong to the test's goroutine.
	edges      [2]*process
	processors []*process
	conns      [2]atomic.Pointer[grpc.ClientConn]

	branches    [3]branchModel
	subscribers []*liveSubscriber
	// limit is the time in which a subscriber must get the final value.
	limit time.Duration

	// fail ends the check with a violation, and violation returns the first one.
	fail      context.CancelCauseFunc
	violation func() error
	stopping  atomic.Bool

	writers, readers                        sync.WaitGroup
	bursts, subscriptions, events, failures atomic.Int64
}

type liveSubscriber struct {
	question *tellerv1.Question
	// restless makes it subscribe again after a few events, at any edge. Others stay until their stream fails.
	restless bool
	findings atomic.Pointer[[]string]
}

func startLiveCheck(t *testing.T, workers int, limit time.Duration, change func(*site)) *liveCheck {
	t.Helper()
	a, signIn := tellerArena(t, func(s *site) {
		s.Active = fmt.Sprint(workers)
		change(s)
	})
	l := &liveCheck{t: t, arena: a, limit: limit}
	a.launch("storage", storer)
	for range workers {
		l.processors = append(l.processors, a.launch("processor", processor))
	}
	l.edges = [2]*process{a.launch("edge", edger), a.launch("edge", edger)}
	for _, p := range a.processes {
		p.await()
	}
	for i, edge := range l.edges {
		l.conns[i].Store(edge.connect())
	}

	rng, all := source(2), []int32{}
	for branch := range int32(len(l.branches)) {
		l.branches[branch].states = []book{nil}
		all = append(all, branch)
		low, own := rng.Int64N(100), []int32{branch}
		l.add(&tellerv1.Question{Kind: tellerv1.Question_SUM, Branches: own})
		l.add(&tellerv1.Question{Kind: tellerv1.Question_ONE, Branches: own, Id: accountID(branch, rng.IntN(branchSize))})
		l.add(&tellerv1.Question{Kind: tellerv1.Question_RANGE, Branches: own, Low: low, High: low + 100})
		l.add(&tellerv1.Question{Kind: tellerv1.Question_RICHEST, Branches: own})
	}
	l.add(&tellerv1.Question{Kind: tellerv1.Question_SUM, Branches: all})

	ctx, fail := context.WithCancelCause(t.Context())
	l.fail, l.violation = fail, func() error { return context.Cause(ctx) }
	t.Cleanup(func() { _ = l.stop() })
	for i, s := range l.subscribers {
		l.readers.Go(func() { l.subscribe(signIn(ctx, i), s, source(uint64(100+i))) })
	}
	for _, branch := range all {
		l.writers.Go(func() { l.write(ctx, branch, source(uint64(10+branch))) })
	}
	return l
}

// add adds two subscribers who may share their runs, and one who cannot. A newcomer causes a run, which would make up for
// a change that the query has missed.
func (l *liveCheck) add(q *tellerv1.Question) {
	alone := proto.CloneOf(q)
	alone.Tag = 1
	l.subscribers = append(l.subscribers,
		&liveSubscriber{question: q}, &liveSubscriber{question: q, restless: true}, &liveSubscriber{question: alone})
}

// await waits for a condition, and fails the test at a violation.
func (l *liveCheck) await(what string, holds func() bool) {
	l.t.Helper()
	within(2*patience, func() bool { return l.violation() != nil || holds() }) // a stale value takes patience to find
	if err := l.violation(); err != nil {
		l.t.Fatal(err)
	}
	testkit.Until(l.t, what, holds)
}

func (l *liveCheck) awaitBursts(n int) {
	l.t.Helper()
	want := l.bursts.Load() + int64(n)
	l.await("writes succeed", func() bool { return l.bursts.Load() >= want })
}

// stop lets each writer finish its burst, and returns the first violation.
func (l *liveCheck) stop() error {
	l.stopping.Store(true)
	l.writers.Wait()
	err := l.violation()
	l.fail(nil)
	l.readers.Wait()
	return err
}

// throughAnyEdge calls try until it succeeds, as long as the kills explain its errors.
func (l *liveCheck) throughAnyEdge(ctx context.Context, rng *mathrand.Rand, try func(*grpc.ClientConn) error) {
	for ctx.Err() == nil {
		err := try(l.conns[rng.IntN(len(l.conns))].Load())
		if err == nil {
			return
		}
		if code := status.Code(err); code != codes.Unavailable && code != codes.DeadlineExceeded {
			l.fail(err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func (l *liveCheck) write(ctx context.Context, branch int32, rng *mathrand.Rand) {
	model := &l.branches[branch]
	edges := source(rng.Uint64()) // retries must not change the writes of a seed
	for l.settle(ctx, branch); ctx.Err() == nil && !l.stopping.Load(); l.bursts.Add(1) {
		for range 1 + rng.IntN(4) {
			state, n := model.latest()
			changes, next := state.randomWrite(rng, branch, int64(n+1))
			model.begin(next)
			keyed := metadata.AppendToOutgoingContext(ctx, "idempotency-key", rand.Text())
			l.throughAnyEdge(ctx, edges, func(conn *grpc.ClientConn) error {
				_, err := tellerv1.NewTellerClient(conn).Write(keyed, changes)
				return err
			})
			model.acknowledge()
		}
		l.settle(ctx, branch)
	}
}

// settle waits until every subscriber of a branch has the value for its latest state.
func (l *liveCheck) settle(ctx context.Context, branch int32) {
	state, n := l.branches[branch].latest()
	deadline := time.Now().Add(l.limit)
	for _, s := range l.subscribers {
		i := slices.Index(s.question.GetBranches(), branch)
		if i < 0 {
			continue
		}
		want := state.finding(s.question)
		for ctx.Err() == nil {
			got := s.findings.Load()
			if got != nil && (*got)[i] == want {
				break
			}
			if time.Now().After(deadline) {
				l.fail(fmt.Errorf("%s: %v has %v, but write %d has left %q", staleValue, s.question.GetKind(), got, n, want))
			}
			time.Sleep(5 * time.Millisecond)
		}
	}
}

func (l *liveCheck) subscribe(ctx context.Context, s *liveSubscriber, rng *mathrand.Rand) {
	branches := s.question.GetBranches()
	// known has, for each branch, the oldest state from which the next value may come.
	known := make([]int, len(branches))
	follow := func(conn *grpc.ClientConn) error {
		for i, branch := range branches {
			_, acknowledged := l.branches[branch].latest()
			known[i] = max(known[i], acknowledged)
		}
		var last []string
		return followQuestion(ctx, conn, s.question, func(findings []string) bool {
			if err := l.check(s.question, last, findings, known); err != nil {
				l.fail(fmt.Errorf("%v of the branches %v: %w", s.question.GetKind(), branches, err))
				return false
			}
			s.findings.Store(&findings)
			first := last == nil
			last = findings
			return first || !s.restless || rng.IntN(2) == 0
		})
	}
	for ctx.Err() == nil {
		l.throughAnyEdge(ctx, rng, follow)
	}
}

// check compares an event with the model, and advances known. last is the previous event of the same stream, or nil.
func (l *liveCheck) check(q *tellerv1.Question, last, findings []string, known []int) (err error) {
	if len(findings) != len(known) {
		return fmt.Errorf("%s: %q", tornValue, findings)
	}
	if slices.Equal(last, findings) {
		return errors.New("a stream has repeated an event")
	}
	l.events.Add(1)
	if last == nil {
		l.subscriptions.Add(1)
	}
	if findings[0] == codes.NotFound.String() || strings.HasPrefix(findings[0], codes.FailedPrecondition.String()) {
		l.failures.Add(1)
	}
	for i, branch := range q.GetBranches() {
		known[i], err = l.branches[branch].explain(q, findings[i], known[i])
		if err != nil {
			return err
		}
	}
	return nil
}
