package faults

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// storm is the scenario that causes constant rebalances: every 2 s it starts a processor, stops one
// gracefully, or kills one. The argument selects the number of active processors.
func storm(t *testing.T, active func(*site)) {
	a := shared(t, active)
	edge := a.launch("edge", edger)
	a.launch("storage", storer)
	a.launch("steady", processor).await()
	l := startLoad(t, edge)
	rng := source(6)
	var others []*process
	tick := time.NewTicker(2 * time.Second)
	defer tick.Stop()
	changes := 0
	during(t, 2**duration, func() {
		<-tick.C
		changes++
		if n := len(others); n > 0 && (n == 2 || rng.IntN(2) == 0) {
			p := others[0]
			others = others[1:]
			if rng.IntN(3) == 0 {
				p.kill()
			} else {
				p.await().stop()
			}
			return
		}
		others = append(others, a.launch(fmt.Sprintf("member-%d", changes), processor))
	})
	recovery := l.succeed(40)
	t.Logf("%d members joined or left; after that operations succeed within %v", changes, recovery.Round(10*time.Millisecond))
	l.stop()
	l.verify(a, 10*changes, edge)
}

// poison injects handlers that panic, oversized results, and undecodable records.
func poison(t *testing.T) {
	a := shared(t)
	edge := a.launch("edge", edger)
	a.launch("storage", storer)
	a.launch("processor", processor).await()
	l := startLoad(t, edge)
	l.succeed(30)
	names := a.site.platform().Names()
	producer, err := kafka.NewProducer(a.stream())
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	const each = 5
	garbage := 0
	for i := range each {
		for _, c := range concerns {
			for _, f := range []struct {
				command string
				want    codes.Code
			}{{commandPanic, codes.Internal}, {commandHuge, codes.InvalidArgument}} {
				// Add an earlier step, so that the transaction already holds a lock.
				_, err := call(t.Context(), edge.connect(), []step{
					{Concern: counter, Key: key(i), Command: commandLook}, {Concern: c, Key: key(i), Command: f.command},
				})
				if status.Code(err) != f.want {
					t.Errorf("%s: %v, want %v", f.command, err, f.want)
				}
			}
			for p := range int32(partitions) {
				garbage++
				if err := producer.Send(t.Context(), names.ProcessTopic(c), p, []byte("k"),
					[]byte(fmt.Sprintf("\xff no message %d", i))); err != nil {
					t.Fatal(err)
				}
			}
		}
		l.succeed(20)
	}
	reasons := map[string]int{}
	testkit.Eventually(t, "the bad records are dead-lettered", func() error {
		clear(reasons)
		n := 0
		for _, c := range concerns {
			if err := audit.ReadAll(t.Context(), a.stream(), names.DeadLetterTopic(c), 1, func(r logrecord.Record) error {
				q := &rkcyv1.DeadLetter{}
				n++
				if err := proto.Unmarshal(r.Value, q); err != nil {
					return err
				}
				if q.GetReason() == "" || q.GetTopic() != names.ProcessTopic(c) {
					return fmt.Errorf("a dead letter from %q without a reason: %q", q.GetTopic(), q.GetReason())
				}
				reasons[q.GetReason()]++
				return nil
			}); err != nil {
				return err
			}
		}
		if want := garbage + each*len(concerns); n < want {
			return fmt.Errorf("%d records, want %d: %v", n, want, reasons)
		}
		return nil
	})
	t.Logf("%d undecodable records, %d panics, %d oversized results", garbage, each*len(concerns), each*len(concerns))
	l.succeed(30)
	l.stop()
	l.verify(a, 100, edge)
}

// blocked is the scenario in which a handler never returns. The affected worker must log the
// blocked handler, and the other worker must keep running. After the transaction's deadline has
// passed, a new process takes over.
func blocked(t *testing.T) {
	a := shared(t, allActive)
	edge := a.launch("edge", edger)
	a.launch("storage", storer)
	a.launch("processor-1", processor).await()
	a.launch("processor-2", processor).await()
	l := startKeylessLoad(t, edge) // with idempotency keys, the clients would be stuck retrying requests to the blocked partitions
	l.succeed(30)
	var stuck *process
	_, err := call(t.Context(), edge.connect(), []step{{Concern: counter, Key: key(0), Command: commandBlock}})
	if code := status.Code(err); code != codes.DeadlineExceeded {
		t.Errorf("a handler that does not return: %v, want %v", err, codes.DeadlineExceeded)
	}
	testkit.Eventually(t, "the blocked handler is reported", func() error {
		for _, p := range a.processes {
			if p.says("a handler or function is blocked") && p.says("command=Block") {
				stuck = p
				return nil
			}
		}
		return fmt.Errorf("no report in any log")
	})
	l.succeed(10) // operations still succeed on the other processor's partitions
	began := time.Now()
	stuck.kill()
	a.launch("processor-3", processor).await()
	recovery := l.succeed(30)
	t.Logf("after the process was killed operations succeed within %v; all partitions are served after %v",
		recovery.Round(10*time.Millisecond), time.Since(began).Round(10*time.Millisecond))
	l.stop()
	l.verify(a, 70, edge)
}

// duplicates sends every operation three times concurrently, through two edges and with the same
// idempotency key, while a processor is killed.
func duplicates(t *testing.T) {
	a := shared(t, allActive)
	edges := []*process{a.launch("edge-1", edger), a.launch("edge-2", edger)}
	a.launch("storage", storer)
	victim := a.launch("processor-1", processor).await()
	a.launch("processor-2", processor).await()
	l := newLoad(t, *seed, edges...)
	l.create()
	conns := []grpc.ClientConnInterface{l.edges[0], l.streams[1], l.streams[0], l.edges[1]}
	var wg sync.WaitGroup
	var repeats, conflicts atomic.Int64
	end := time.Now().Add(*duration)
	for i := range 8 {
		wg.Go(func() {
			rng := source(uint64(200 + i))
			// On a busy machine, the takeover alone can outlast the duration.
			for sent := 0; sent < 10 || time.Now().Before(end); sent++ {
				o := l.begin(l.choose(rng))
				pending := l.recorder.Begin(i, recorded(o)...)
				ctx := metadata.AppendToOutgoingContext(context.Background(), edge.IdempotencyKey, rand.Text())
				type result struct {
					answer [][]string
					err    error
				}
				results := make(chan result, 3)
				send := func(n int) {
					c := conns[n%len(conns)]
					answer, err := call(ctx, c, o.steps)
					results <- result{answer, err}
				}
				for n := range 3 {
					go send(n)
				}
				var first *result
				for left, tries := 3, 0; left > 0; left-- {
					r := <-results
					outcome, _ := isolation.OutcomeOf(r.err)
					switch {
					case outcome == isolation.Unknown && tries < 6:
						tries++
						left++
						go send(tries) // the idempotency key makes the retry safe
					case outcome == isolation.Unknown:
					case first == nil:
						first = &r
					default:
						repeats.Add(1)
						if fmt.Sprint(first.answer, status.Code(first.err)) != fmt.Sprint(r.answer, status.Code(r.err)) {
							// A retryable outcome is not stored, so a later request may succeed.
							if status.Code(first.err) == codes.FailedPrecondition || first.err == nil && r.err != nil {
								conflicts.Add(1)
								t.Errorf("operation %d got different responses: %v, %v and %v, %v",
									o.number, first.answer, first.err, r.answer, r.err)
							}
							if first.err != nil && r.err == nil {
								first = &r
							}
						}
					}
				}
				var answer [][]string
				err := status.Error(codes.Unavailable, "no answer")
				if first != nil {
					answer, err = first.answer, first.err
				}
				if err := l.finish(o, pending, answer, err); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	<-time.After(*duration / 3)
	victim.kill()
	a.launch("processor-1", processor).await()
	wg.Wait()
	t.Logf("%d responses to repeated requests, of which %d differ", repeats.Load(), conflicts.Load())
	l.verify(a, 40, edges...)
}

// overload sends far more requests than the edge admits, most of them for one key.
func overload(t *testing.T) {
	a := shared(t)
	const most = 24
	edge := a.launch("edge", edger, func(s *site) { s.MaxInFlight = most })
	a.launch("storage", storer)
	a.launch("processor", processor).await()
	l := newLoad(t, *seed, edge)
	l.create()
	c := edge.connect()
	var mu sync.Mutex
	var took []time.Duration
	shed, other := 0, map[codes.Code]int{}
	ctx, cancel := context.WithTimeout(t.Context(), *duration)
	defer cancel()
	var wg sync.WaitGroup
	for i := range 3 * most {
		wg.Go(func() {
			rng := source(uint64(300 + i))
			for ctx.Err() == nil {
				steps := []step{{Concern: counter, Key: key(0), Command: commandEnter, Entry: "1"}}
				if rng.IntN(4) == 0 {
					steps = l.choose(rng)
				}
				began := time.Now()
				o, err := l.do(i, c, steps)
				if err != nil {
					t.Error(err)
					return
				}
				mu.Lock()
				switch code := status.Code(o.err); code {
				case codes.OK, codes.FailedPrecondition:
					took = append(took, time.Since(began))
				case codes.ResourceExhausted:
					shed++
				default:
					other[code]++
				}
				mu.Unlock()
				if o.err != nil {
					<-time.After(10 * time.Millisecond)
				}
			}
		})
	}
	wg.Wait()
	slices.SortFunc(took, cmp.Compare)
	if len(took) == 0 || shed == 0 {
		t.Fatalf("%d accepted, %d shed, others %v", len(took), shed, other)
	}
	l.start()
	recovery := l.succeed(1)
	l.succeed(30)
	t.Logf("%d accepted (p50 %v, p99 %v), %d shed with RESOURCE_EXHAUSTED, other codes %v; "+
		"after the overload, the first operation succeeds within %v", len(took),
		took[len(took)/2].Round(time.Millisecond), took[len(took)*99/100].Round(time.Millisecond), shed, other,
		recovery.Round(10*time.Millisecond))
	l.stop()
	l.verify(a, 60, edge)
}
