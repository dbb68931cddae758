package engine_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

type hero = rpgv1.Character

// sharingConcern returns a Concern whose handlers keep, share and reuse messages. The value that each one stores still
// depends only on its arguments. None of them means to modify welcome.
func sharingConcern(welcome *rpgv1.Currency) rkcyimpl.Concern {
	d := rkcyimpl.Concern{
		Name: rpgv1.CharacterConcern, New: func() proto.Message { return &hero{} },
		KeyOf: func(m proto.Message) string { return m.(*hero).GetId() },
	}
	d.ValidateCreate = func(_ concern.Context, m proto.Message) error {
		m.(*hero).Currency = welcome
		return nil
	}
	d.ValidateUpdate = func(ctx concern.Context, _, after proto.Message) error { return d.ValidateCreate(ctx, after) }
	add := func(name string, change func(c, in *hero)) {
		run := func(_ concern.Context, c, in proto.Message) (proto.Message, error) {
			change(c.(*hero), in.(*hero))
			if name == "Fail" {
				return nil, txn.Errorf(errcode.FailedPrecondition, "refused")
			}
			return c, nil
		}
		d.Commands = append(d.Commands, rkcyimpl.Command{Name: name, NewPayload: d.New, NewResult: d.New, Run: run})
	}
	fund := func(c, in *hero) {
		c.Currency.Gold += in.Currency.Gold
		c.Fullname += fmt.Sprint(c.Items == nil, in.Items == nil, slices.Contains(in.Items, nil))
		for _, item := range c.Items {
			item.Id += "+"
		}
	}
	scratch, kept := &rpgv1.Currency{}, &hero{}
	add("Fund", fund)
	add("Fail", fund)
	add("Welcome", func(c, _ *hero) { c.Currency = welcome })
	add("AdoptPayload", func(c, in *hero) { c.Currency = in.Currency })
	add("EmptyItems", func(c, _ *hero) { c.Items = []*rpgv1.Item{} })
	add("RepeatItem", func(c, _ *hero) { c.Items = slices.Repeat([]*rpgv1.Item{{Id: "twin"}}, 2) })
	add("ReuseScratch", func(c, in *hero) {
		scratch.Gold = in.Currency.Gold
		c.Currency = scratch
	})
	add("KeepInstance", func(c, _ *hero) {
		kept.Fullname = "changed after its call"
		kept = c
	})
	return d
}

func heroStep(key, command string, in *hero) txn.TypedStep[*hero] {
	return rkcyimpl.NewStep(rpgv1.CharacterConcern, key, command, rkcyv1.Access_ACCESS_WRITE, in, func() *hero { return &hero{} })
}

// keysOn returns n keys that belong to one of two workers of a benchApp.
func keysOn(worker int32, n int) (keys []string) {
	for i := 0; len(keys) < n; i++ {
		if key := fmt.Sprint("k", i); logrecord.NoPartitionKey.Partition(key, benchPartitions)%2 == worker {
			keys = append(keys, key)
		}
	}
	return keys
}

const sharingCalls = 10

// runSharing runs a random transaction on two instances of worker 0, and returns the results of its calls and the final
// values. Before each call whose bit is set in detours, the transaction is suspended and moves to worker 1.
func runSharing(t *testing.T, seed uint64, workers int32, detours uint) (seen []string) {
	welcome := &rpgv1.Currency{Gold: 100}
	def, near, far := sharingConcern(welcome), keysOn(0, 2), keysOn(1, sharingCalls)
	f := txn.NewFunction("test.Share", func(tx txn.Tx, _ *hero) (*hero, error) {
		random, heroes := rand.New(rand.NewPCG(seed, 0)), rpgv1.Characters(tx)
		// All calls reuse these two messages.
		in, version := &hero{Currency: &rpgv1.Currency{}}, &txn.Precondition{Versions: []uint64{0}}
		var calls []txn.Future[*hero]
		for i := range sharingCalls {
			if detours>>i&1 == 1 {
				_, _ = heroes.Read(near[0]).Get() // the earlier calls run first
				_, _ = heroes.Read(far[i]).Get()
			}
			in.Id, in.Currency.Gold = near[random.IntN(2)], random.Int64N(1000)
			in.Items = make([]*rpgv1.Item, random.IntN(2)) // decoding gives neither an empty list nor a nil element
			step := heroStep(in.Id, def.Commands[random.IntN(len(def.Commands))].Name, in)
			switch random.IntN(8) {
			case 0:
				heroes.Delete(in.Id)
				step = rpgv1.CharacterCreate(in)
			case 1:
				step = rpgv1.CharacterUpdate(in, "items")
			case 2, 3:
				step = heroStep(in.Id, "Fund", in)
			}
			if seed%2 == 1 {
				step = step.Require(version)
			}
			version.Versions[0] = 1
			calls = append(calls, txn.Call(tx, step))
			version.Versions[0] = 99
			if random.IntN(4) == 0 {
				if result, err := calls[i].Get(); err == nil {
					result.Currency.Gold = -1
				}
			}
		}
		seen = nil // the last run is the complete one
		for _, call := range append(calls, heroes.Read(near[0]), heroes.Read(near[1])) {
			result, err := call.Get()
			seen = append(seen, fmt.Sprintln(result, result.GetItems() == nil, err))
		}
		return &hero{}, nil
	})
	app := &benchApp{
		concerns: []rkcyimpl.Concern{def}, functions: []txn.Function{f},
		row:     func(_, key string) proto.Message { return &hero{Id: key, Currency: &rpgv1.Currency{Gold: 1}} },
		request: func() txn.Step { return txn.Invoke[*hero](f, &hero{}).Step },
	}
	if stats, _ := app.run(t, 0, 1, workers, func() {}); detours != 0 && stats.Hops < 2 {
		t.Errorf("detours %b: the transaction made only %d hops", detours, stats.Hops)
	}
	if welcome.GetGold() != 100 {
		t.Errorf("detours %b: the shared message has become %v", detours, welcome)
	}
	return seen
}

func TestResultDoesNotDependOnSuspension(t *testing.T) {
	variants := []uint{0, 1<<sharingCalls - 1}
	for i := range sharingCalls {
		variants = append(variants, 1<<i)
	}
	for seed := range uint64(30) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			want := runSharing(t, seed, 1, 0)
			for _, detours := range variants {
				if got := runSharing(t, seed, 2, detours); !slices.Equal(got, want) {
					t.Fatalf("with the detours %b, the function sees\n%sbut on one worker\n%s", detours, got, want)
				}
			}
		})
	}
}

func TestSharedDefaultCreatesNoMoney(t *testing.T) {
	join := txn.NewFunction("test.Join", func(tx txn.Tx, in *hero) (*hero, error) {
		rpgv1.Characters(tx).Create(in)
		return txn.Call(tx, heroStep(in.Id, "Fund", in)).Get()
	})
	r := concerntest.NewRunner(t, concerntest.Config{
		Concerns: []rkcyimpl.Concern{sharingConcern(&rpgv1.Currency{Gold: 100})}, Functions: []txn.Function{join},
	})
	for _, id := range []string{"a", "b", "c", "d"} {
		concerntest.Start(t, r, txn.Invoke[*hero](join, &hero{Id: id, Currency: &rpgv1.Currency{Gold: 50}})).Ok()
		if gold := r.Instance(rpgv1.CharacterConcern, id).(*hero).Currency.Gold; gold != 150 {
			t.Errorf("%s has %d gold, want 150", id, gold)
		}
	}
}

// The fields that a newer release has stored in one instance must not reach others through a shared message.
func TestUnknownFieldsStayOutOfSharedMessages(t *testing.T) {
	welcome, newer := &rpgv1.Currency{Gold: 100}, &rpgv1.Currency{}
	unknown := append(protowire.AppendTag(nil, 99, protowire.VarintType), 7)
	newer.ProtoReflect().SetUnknown(unknown)
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: []rkcyimpl.Concern{sharingConcern(welcome)}})
	r.Put(&hero{Id: "a", Currency: newer})
	got, _ := concerntest.Start(t, r, rpgv1.CharacterUpdate(&hero{Id: "a"}, "fullname")).Ok().Result()
	if !slices.Equal(got.GetCurrency().ProtoReflect().GetUnknown(), unknown) || len(welcome.ProtoReflect().GetUnknown()) > 0 {
		t.Errorf("the instance is %v, and the shared message %v", got, welcome)
	}
}

func TestVisibilityPredicateCannotChangeTheInstance(t *testing.T) {
	def := sharingConcern(nil)
	def.Visibility = &rkcyv1.Visibility{Custom: true}
	def.Level = func(_ txn.Caller, m proto.Message) concern.Level {
		m.(*hero).Currency.Gold++
		return concern.Full
	}
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: []rkcyimpl.Concern{def}})
	a := &hero{Id: "a", Currency: &rpgv1.Currency{Gold: 10}}
	r.Put(a)
	ctx := txn.WithCaller(t.Context(), txn.Caller{ID: "jwt:ann", Name: "ann", EndUser: true})
	if _, err := r.Run(ctx, heroStep("a", "Fund", a).AsCaller().Step); err != nil {
		t.Fatal(err)
	}
	if gold := r.Instance(def.Name, "a").(*hero).Currency.Gold; gold != 20 {
		t.Errorf("the instance has %d gold, want 20", gold)
	}
}
