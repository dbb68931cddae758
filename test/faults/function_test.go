package faults

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// functionUpgrade replaces all processes, one by one and under load, with a release that changes the transaction
// function and the saga function. Some sagas sleep, wait for an instance or make an external call throughout, and
// others are in a function step while the processors disagree about that function.
func functionUpgrade(t *testing.T) {
	b := openBank(t, shared(t, allActive))
	held := b.hold("end", sleeping, awaiting, calling)
	var crossing []*bankRequest // their function steps cover all pairs of partitions
	for i := range perConcern {
		crossing = append(crossing, b.submit(transfer{From: key(0), To: key(i), Pause: awaiting, Gate: "mixed"}))
	}
	stop := b.startClients()
	b.progress()
	b.awaitPaused(slices.Concat(held, crossing))

	began := time.Now()
	b.replace("processor-1", secondRelease, (*process).stop)
	testkit.Eventually(t, "a transaction meets both releases", func() error {
		if b.diverged.Load() == 0 {
			return errors.New("no error has reported a replay that differs")
		}
		return nil
	})
	b.open("mixed")
	b.progress()
	testkit.Eventually(t, "sagas finish in one release, and retry a function step that spans both", func() error {
		f := b.feed()
		unfinished := slices.DeleteFunc(slices.Clone(crossing), func(r *bankRequest) bool { return f.ops[r.Op+1] != nil })
		if n := len(unfinished); n == 0 || n == len(crossing) {
			return fmt.Errorf("%d of %d sagas have not completed their function step", n, len(crossing))
		}
		return nil
	})
	b.replace("processor-2", secondRelease, (*process).kill)
	mixed := time.Since(began)
	b.progress()
	for _, name := range []string{"storage", "edge"} {
		b.replace(name, secondRelease, (*process).stop)
		b.progress()
	}
	stop()

	// On a slow machine, the releases disagree for longer than a saga retries its step. It then waits for an operator.
	operator := b.arena.admin()
	for round := range 5 { // the retry of a single saga can time out; verify fails if one stays stuck
		stuck, err := operator.RetryTransactions(t.Context(), &adminv1.BulkRequest{All: true, Reason: "the upgrade is complete"})
		if err != nil {
			t.Fatal(err)
		}
		if len(stuck.GetItems()) == 0 {
			break
		}
		if round == 0 && mixed < 30*time.Second {
			t.Errorf("sagas were stuck although the releases disagreed for only %v", mixed)
		}
		t.Logf("the releases disagreed for %v; retried %v", mixed, stuck.GetItems())
	}
	b.awaitPaused(held)
	b.open("end")
	b.verify()
	for _, r := range held {
		if r.receipt.Counted || !r.Fail && !r.receipt.Listed {
			t.Errorf("%+v has %+v, want the old version of the saga and the new transaction function", r.transfer, r.receipt)
		}
	}
	var counts struct{ oldTransactions, newTransactions, oldSagas, newSagas int }
	for _, r := range b.requests {
		switch {
		case r.Saga && r.receipt.Counted:
			counts.newSagas++
		case r.Saga:
			counts.oldSagas++
		case r.receipt.Listed:
			counts.newTransactions++
		default:
			counts.oldTransactions++
		}
	}
	if min(counts.oldTransactions, counts.newTransactions, counts.oldSagas, counts.newSagas) == 0 {
		t.Errorf("not every function has run in both releases: %+v", counts)
	}
	t.Logf("MEASURED function-upgrade: %+v; %d attempts were rejected because a replay differed", counts, b.diverged.Load())
}

// unversionedUpgrade deploys a release that changes the saga function without increasing its version. The sagas in
// flight must become stuck without any further effect, name the call that differs, and finish after the rollback.
func unversionedUpgrade(t *testing.T) {
	b := openBank(t, shared(t, allActive))
	held := b.hold("end", sleeping, awaiting, calling)
	b.awaitPaused(held)
	b.replace("processor-1", carelessRelease, (*process).stop)
	b.replace("processor-2", carelessRelease, (*process).stop)
	b.open("end")

	transactions := &admin.TransactionService{Platform: b.arena.admin()}
	for _, r := range held {
		var s *adminv1.TransactionStatus
		testkit.Eventually(t, "the saga is stuck", func() (err error) {
			if s, err = transactions.GetTransaction(t.Context(), &adminv1.GetTransactionRequest{Id: r.id}); err == nil &&
				s.GetState() != adminv1.TransactionStatus_STATE_STUCK {
				time.Sleep(time.Second) // each lookup reads the log
				return fmt.Errorf("%+v: %v", r.transfer, s)
			}
			return err
		})
		want := fmt.Sprintf("%s differs from its earlier run [for staff: call 1 is counter %q Enter instead of left %[2]q Enter",
			remitSaga, r.From)
		if got := s.GetError().GetDetails()[errdetail.ReplayError]; !strings.Contains(got, want) {
			t.Errorf("%+v is stuck with %q, want %q", r.transfer, got, want)
		}
	}
	got := fmt.Sprint(b.arena.site.status(t.Context()))
	if !strings.Contains(got, "differs from its earlier run") || strings.Contains(got, "compensation") {
		t.Errorf("status says %q, want the replay as the cause", got)
	}
	b.awaitPaused(held)

	b.replace("processor-1", firstRelease, (*process).stop)
	b.replace("processor-2", firstRelease, (*process).stop)
	b.verify()
}

// bank is a platform that runs the application's functions, and the record of the requests sent to it.
type bank struct {
	t       *testing.T
	arena   *arena
	load    *load
	running map[string]*process
	// dir holds the files of the gates and of the external calls.
	dir string
	// committed counts the clients' committed transactions. diverged counts the attempts that were rejected because
	// a replay differed.
	committed, diverged atomic.Int64

	mu       sync.Mutex
	requests []*bankRequest
}

// bankRequest is a transfer with its idempotency key.
type bankRequest struct {
	transfer
	key string
	// id is the transaction id of a saga that has been accepted.
	id string
	// ended is set once the request has a final response, from which receipt is taken.
	ended   bool
	receipt receipt
}

var bankRoles = map[string]node.Roles{"processor-1": processor, "processor-2": processor, "storage": storer, "edge": edger}

// openBank starts the first release, and creates the instances.
func openBank(t *testing.T, a *arena) *bank {
	t.Helper()
	b := &bank{t: t, dir: t.TempDir(), arena: a, running: map[string]*process{}}
	for name, roles := range bankRoles {
		b.running[name] = b.arena.launch(name, roles)
	}
	for _, p := range b.running {
		p.await()
	}
	b.load = newLoad(t, *seed, b.running["edge"])
	b.load.create()
	return b
}

// replace starts a process of the given release, and then ends the process that it replaces.
func (b *bank) replace(name string, r release, end func(*process)) {
	b.t.Helper()
	next := b.arena.launch(fmt.Sprint(name, "-release-", r), bankRoles[name], func(s *site) { s.Release = r }).await()
	if name == "edge" {
		b.load.replace(0, next)
	}
	end(b.running[name])
	b.running[name] = next
}

// add records a new request. Amounts alternate in sign, so that no account is overdrawn.
func (b *bank) add(t transfer) *bankRequest {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := int64(len(b.requests))
	t.Op, t.Amount, t.Dir = 2*n+2, 1-n%2*2, b.dir
	r := &bankRequest{transfer: t, key: uuid.Must(uuid.NewV7()).String()}
	b.requests = append(b.requests, r)
	return r
}

// send makes one attempt at a request. If async is true, it returns once the transaction is in the log. Otherwise it
// checks a final response against any earlier one. It returns an error if the request should be sent again.
func (b *bank) send(r *bankRequest, async bool) error {
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(b.t.Context(), edge.IdempotencyKey, r.key), opTimeout)
	defer cancel()
	if async {
		ctx = metadata.AppendToOutgoingContext(ctx, edge.PreferKey, "respond-async")
	}
	var header metadata.MD
	var got receipt
	out := &wrapperspb.BytesValue{}
	err := b.load.edge(source(0)).Invoke(ctx, transferMethod, toJSON(r.transfer), out, grpc.Header(&header))
	_, unexpected := isolation.OutcomeOf(err)
	switch message := status.Convert(err).Message(); {
	case err == nil && async:
		r.id = strings.Join(header.Get(edge.TxnIDKey), "")
		return nil
	case err == nil && !r.Fail:
		unexpected = json.Unmarshal(out.GetValue(), &got)
	case err == nil:
		unexpected = errors.New("the saga has committed, although its function fails")
	case r.Fail && strings.Contains(message, "failed on purpose"):
		got.Counted = strings.Contains(message, "counted: true")
	case unexpected == nil:
		if status.Code(err) == codes.Aborted && strings.Contains(message, transferFunction+" differs") {
			b.diverged.Add(1)
		}
		return err
	}
	if unexpected != nil {
		b.t.Errorf("%+v: %v", r.transfer, unexpected)
	} else if r.ended && got != r.receipt {
		b.t.Errorf("%+v has the response %+v, and then %+v", r.transfer, r.receipt, got)
	}
	r.ended, r.receipt = true, got
	return nil
}

// submit starts a saga, and does not wait for its outcome.
func (b *bank) submit(t transfer) *bankRequest {
	b.t.Helper()
	t.Saga = true
	r := b.add(t)
	testkit.Eventually(b.t, "a saga is accepted", func() error { return b.send(r, true) })
	return r
}

// hold starts sagas that pause in each of the given ways until the gate opens. A third of them then fail.
func (b *bank) hold(gate string, pauses ...pause) (held []*bankRequest) {
	b.t.Helper()
	for _, p := range pauses {
		for i := range perConcern {
			held = append(held, b.submit(transfer{From: key(i), To: key((i + 1) % perConcern), Pause: p, Gate: gate, Fail: i%3 == 2}))
		}
	}
	return held
}

// open lets the sagas at a gate continue.
func (b *bank) open(gate string) {
	b.t.Helper()
	if err := os.WriteFile(filepath.Join(b.dir, gate), nil, 0o600); err != nil {
		b.t.Fatal(err)
	}
	testkit.RetryOn(b.t, testkit.Outage, func() error {
		_, err := call(b.t.Context(), b.running["edge"].connect(), []step{{Concern: counter, Key: gate, Command: txn.CommandCreate}})
		if status.Code(err) == codes.AlreadyExists {
			return nil
		}
		return err
	})
}

// startClients sends transactions and sagas until the returned function is called. The clients do not retry,
// because a transaction that spans both releases cannot commit until the upgrade has ended. verify retries for them.
func (b *bank) startClients() (stop func()) {
	ctx, cancel := context.WithCancel(b.t.Context())
	var wg sync.WaitGroup
	for i := range uint64(clients / 2) {
		wg.Go(func() {
			for rng := source(i); ctx.Err() == nil; time.Sleep(5 * pace) {
				r := b.add(randomTransfer(rng))
				if err := b.send(r, r.Saga); err == nil && !r.Saga {
					b.committed.Add(1)
				}
			}
		})
	}
	stop = func() { cancel(); wg.Wait() }
	b.t.Cleanup(stop)
	return stop
}

func randomTransfer(rng *rand.Rand) transfer {
	t := transfer{From: key(rng.IntN(perConcern)), To: key(rng.IntN(perConcern)), Saga: rng.IntN(3) == 0}
	t.Fail = t.Saga && rng.IntN(4) == 0
	return t
}

// progress waits until the clients have committed further transactions.
func (b *bank) progress() {
	b.t.Helper()
	want := b.committed.Load() + 30
	testkit.Eventually(b.t, "transactions commit", func() error {
		if got := b.committed.Load(); got < want {
			return fmt.Errorf("%d of %d have committed", got, want)
		}
		return nil
	})
}

func (b *bank) feed() (f *feed) {
	b.t.Helper()
	testkit.Eventually(b.t, "the feed is read", func() (err error) {
		f, err = readFeed(b.t.Context(), b.arena.stream(), b.arena.site)
		return err
	})
	return f
}

// awaitPaused waits until each saga has made its withdrawal and begun any external call. It must have no other effect.
func (b *bank) awaitPaused(sagas []*bankRequest) {
	b.t.Helper()
	testkit.Eventually(b.t, "the sagas pause", func() error {
		f := b.feed()
		for _, r := range sagas {
			if len(f.ops[r.Op]) > 1 || f.ops[r.Op+1] != nil || f.ops[-r.Op] != nil {
				b.t.Fatalf("%+v has gone past its pause: %v, %v, %v", r.transfer, f.ops[r.Op], f.ops[r.Op+1], f.ops[-r.Op])
			}
			if f.ops[r.Op] == nil || r.Pause == calling && len(r.callKeys()) == 0 {
				return fmt.Errorf("%+v has not reached its pause", r.transfer)
			}
		}
		return nil
	})
}

// callKeys returns one file name for each idempotency key that the external calls of r have used.
func (r *bankRequest) callKeys() []string {
	names, _ := filepath.Glob(r.callPrefix() + "*") // the pattern is valid
	return names
}

// operations returns the effects that r must have had, according to its response.
func (r *bankRequest) operations() []*operation {
	moved := func(op, amount int64, listed bool) []step {
		steps := []step{enterStep(left, r.From, op, -amount), enterStep(right, r.To, op, amount)}
		if listed {
			steps = append(steps, enterStep(list, r.From, op, 0))
		}
		return steps
	}
	if !r.Saga {
		return []*operation{{number: r.Op, steps: moved(r.Op, r.Amount, r.receipt.Listed)}}
	}
	first := &operation{number: r.Op, steps: moved(r.Op, r.Amount, false)}
	second := &operation{number: r.Op + 1, steps: moved(r.Op+1, -r.Amount, r.receipt.Listed)}
	if r.Fail {
		first.steps, second = first.steps[:1], &operation{number: -r.Op, steps: []step{enterStep(left, r.From, -r.Op, r.Amount)}}
	}
	if r.receipt.Counted {
		first.steps = append(first.steps, enterStep(counter, r.From, r.Op, 0))
	}
	if r.receipt.Counted && r.Fail {
		second.steps = append(second.steps, enterStep(counter, r.From, -r.Op, 0))
	}
	return []*operation{first, second}
}

// verify repeats every request until it has a final response, and checks that the ledger holds exactly the effects
// that those responses report.
func (b *bank) verify() {
	t := b.t
	t.Helper()
	var group errgroup.Group
	group.SetLimit(clients)
	deadline := time.Now().Add(patience)
	for _, r := range b.requests {
		group.Go(func() error {
			for ; ; time.Sleep(rest) {
				if err := b.send(r, false); err == nil {
					return nil
				} else if time.Now().After(deadline) {
					return fmt.Errorf("%+v has no final response after %v: %w", r.transfer, patience, err)
				}
			}
		})
	}
	if err := group.Wait(); err != nil {
		t.Fatal(err)
	}
	settle(b.arena)
	for _, r := range b.requests {
		b.load.ops = append(b.load.ops, r.operations()...)
		if keys := r.callKeys(); r.Pause == calling && len(keys) != 1 {
			t.Errorf("the external call of %+v has used %d idempotency keys, want 1", r.transfer, len(keys))
		}
	}
	f := b.feed()
	if wrong := b.load.judge(f); len(wrong) > 0 {
		t.Errorf("%d violations, including:\n%s", len(wrong), strings.Join(wrong[:min(len(wrong), 12)], "\n"))
	}
	testkit.Eventually(t, "the database matches the feed", func() error { return b.arena.compareRows(f, "") })
	b.arena.verifyDatabase()
}
