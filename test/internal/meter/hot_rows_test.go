package meter

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"
	"time"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// A run with many instances links its entries into a hash table, including those that are the memory of hot rows. If one
// stays linked after its run, the next run links it to itself, and a search never ends.
func TestWideRunsCanMoveHotInstancesRepeatedly(t *testing.T) {
	const offers, requests = 12, 200
	reassign := txn.NewFunction("mix.v1.Mix.Reassign", func(tx txn.Tx, in *rpgv1.Offer) (*rpgv1.Offer, error) {
		for n := range offers {
			rpgv1.Offers(tx).Upsert(&rpgv1.Offer{Id: fmt.Sprint("offer", n), Sender: fmt.Sprint(in.GetSender(), "-", n)}, "sender")
		}
		return in, nil
	})
	c := newMixClient(t, &mixApplication{functions: []txn.Function{reassign}}, mixOptions{}, nil)
	hung := time.AfterFunc(2*time.Minute, func() {
		stacks := make([]byte, 8<<10)
		panic(fmt.Sprintf("the engine hangs:\n%s", stacks[:runtime.Stack(stacks, true)]))
	})
	defer hung.Stop()
	for n := range requests {
		step := txn.Invoke[*rpgv1.Offer](reassign, &rpgv1.Offer{Sender: fmt.Sprint("sender", n)}).Step
		c.run([]mixRequest{{Request: Request{Step: step}}})
	}
	c.requireNoFailures()
	if direct := c.stats().Paths[engine.PathDirect]; direct < requests*9/10 {
		t.Errorf("%d of %d requests have run directly", direct, requests)
	}
}

// A hot row keeps the chunk of its decoded instance, and so all that the neighbors in that chunk refer to. A refused call
// decodes its instance without producing any bytes.
func TestHotRowsKeepNoLargeInstancesOfRefusedCalls(t *testing.T) {
	const small, refusals, largeBytes, maxKeptBytes = 100, 10, 200 << 10, 32 << 20
	app := newMixApplication()
	c := newMixClient(t, app, mixOptions{}, nil)
	run := func(steps ...txn.Step) *kindTally {
		var requests []mixRequest
		for _, s := range steps {
			requests = append(requests, mixRequest{Request: Request{Step: s}})
		}
		return c.run(requests)
	}
	for _, step := range app.setup() {
		run(step)
	}
	for n := range small + 1 {
		created := character(characterKey(n), "")
		created.PlayerId = mixKey("player", 0)
		if n == small {
			created.Items = []*rpgv1.Item{{Id: "item", Description: strings.Repeat("x", largeBytes)}}
		}
		run(rpgv1.CharacterCreate(created).Step)
	}
	c.requireNoFailures()
	inUse := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	before := inUse()
	for n := range small {
		credit := rpgv1.CharacterCreditFunds(characterKey(n), &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 1}}).Step
		run(credit, credit, credit)
		for range refusals {
			debit := rpgv1.CharacterDebitFunds(characterKey(small), &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 1 << 50}}).Step
			if n := run(debit); n.codes[errcode.FailedPrecondition] != 1 || n.paths[engine.PathDirect] != 1 {
				t.Fatalf("the debit has the codes %v and the paths %v", n.codes, n.paths)
			}
		}
	}
	kept := inUse() - before
	runtime.KeepAlive(c)
	if kept > maxKeptBytes {
		t.Errorf("the engine keeps %d MB more than before", kept>>20)
	}
}

// The mixes of TestPathsWriteSameRecordsForRandomMixes have four instances of each Concern, and seldom call one twice.
func TestPathsWriteSameRecordsForLongFunctions(t *testing.T) {
	for seed := range uint64(8) {
		o := mixOptions{seed: seed, traceCalls: seed&1 != 0, history: seed&2 != 0, tunnel: seed&4 != 0, keys: true}
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			general := runLongFunctions(t, o, avoidDirect)
			general.requireSame(runLongFunctions(t, o, nil))
			random := rand.New(rand.NewPCG(seed, 0))
			general.requireSame(runLongFunctions(t, o, func(cfg *engine.Config) {
				cfg.AvoidDirect = func() bool { return random.IntN(4) == 0 }
			}))
		})
	}
}

func runLongFunctions(t *testing.T, o mixOptions, configure func(*engine.Config)) *transcript {
	const instances, batches = 24, 60
	app := newMixApplication()
	long := app.function("Long", func(r *mixRun) error {
		width := 1 + r.random.IntN(instances)
		for range r.random.IntN(30) {
			calls, key := rpgv1.Characters(r.tx).Trusted(), characterKey(r.random.IntN(width))
			funds := &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: r.random.Int64N(1 << r.random.IntN(42))}}
			var err error
			switch r.random.IntN(12) {
			case 0:
				err = r.see(calls.Read(key).Get())
			case 1:
				err = r.see(calls.Delete(key).Get())
			case 2, 3:
				created := character(key, r.user())
				created.PlayerId = r.key("player")
				err = r.see(calls.Create(created).Get())
			case 4, 5:
				err = r.see(calls.Fund(key, misdeed(r.random.IntN(int(panics))).funds()).Get())
			case 6:
				err = r.see(calls.Update(&rpgv1.Character{Id: key, Fullname: r.key("name")}, "fullname").Get())
			case 7, 8:
				err = r.see(calls.DebitFunds(key, funds).Get())
			default:
				err = r.see(calls.CreditFunds(key, funds).Get())
			}
			if err != nil && r.oneIn(40) {
				return err
			}
		}
		return nil
	})
	app.functions = append(app.functions, long)
	c := newMixClient(t, app, o, configure)
	for _, step := range app.setup() {
		c.run([]mixRequest{{Request: Request{Step: step}}})
	}
	for range batches {
		requests := make([]mixRequest, 1+c.random.IntN(8))
		for i := range requests {
			requests[i].Step = txn.Invoke[*mixInput](long, &mixInput{Stamp: c.random.Int64()}).Step
		}
		c.run(requests)
	}
	t.Logf("paths %v, codes %v", c.stats().Paths, c.stats().Ended)
	return c.transcript
}
