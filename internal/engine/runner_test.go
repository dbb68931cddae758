package engine

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func wantSkipped(t *testing.T, s *simTxn, want ...bool) {
	t.Helper()
	if len(s.response.GetResults()) != len(want) {
		t.Errorf("%d results, not %d: %v", len(s.response.GetResults()), len(want), s.response)
		return
	}
	for i, r := range s.response.GetResults() {
		if r.GetSkipped() != want[i] || want[i] && len(r.GetValue()) > 0 {
			t.Errorf("step %d: %v, want skipped = %v", i, r, want[i])
		}
	}
}

// A condition can skip a step in the same visit or a later one. A skipped step has no effect and an
// empty result.
func TestConditions(t *testing.T) {
	for _, saga := range []bool{false, true} {
		for name, c := range map[string]struct {
			steps   []string
			skipped []bool
			effect  map[string]int
			code    errcode.Code
		}{
			"same visit, skipped": {[]string{"alpha/k0 Look", "alpha/k0 Append ~0"}, []bool{false, true}, map[string]int{"alpha/k0": 0}, 0},
			"same visit, runs":    {[]string{"alpha/k0 Look", "alpha/k0 Append !0"}, []bool{false, false}, map[string]int{"alpha/k0": 1}, 0},
			"after a hop, skipped": {
				[]string{"alpha/k0 Append", "beta/k0 Append !0", "alpha/k1 Append <1"},
				[]bool{false, true, false},
				map[string]int{"alpha/k0": 1, "beta/k0": 0, "alpha/k1": 1}, 0,
			},
			"after a hop, runs": {
				[]string{"alpha/k0 Look", "beta/k0 Append !0", "alpha/k1 Append <1"},
				[]bool{false, false, false},
				map[string]int{"alpha/k0": 0, "beta/k0": 1, "alpha/k1": 1}, 0,
			},
			"all must hold": {
				[]string{"alpha/k0 Append", "alpha/k1 Look", "beta/k0 Append !0 !1", "beta/k1 Append !0 ~1"},
				[]bool{false, false, false, true},
				map[string]int{"alpha/k0": 1, "beta/k0": 1, "beta/k1": 0}, 0,
			},
			"on a step that was skipped": {
				[]string{"alpha/k0 Append", "beta/k0 Append !0", "beta/k1 Append ~1"},
				[]bool{false, true, true},
				map[string]int{"alpha/k0": 1, "beta/k0": 0, "beta/k1": 0}, 0,
			},
			"the last visit": {[]string{"alpha/k0 Append", "beta/k0 Append !0"}, []bool{false, true}, map[string]int{"alpha/k0": 1, "beta/k0": 0}, 0},
			"a failing step is skipped": {
				[]string{"alpha/k0 Append", "beta/k0 Refuse !0", "beta/k0 Append <0"},
				[]bool{false, true, false},
				map[string]int{"alpha/k0": 1, "beta/k0": 1}, 0,
			},
			"then rejected": {
				[]string{"alpha/k0 Append", "beta/k0 Append !0", "alpha/k1 Append <1", "beta/k1 Refuse <2"}, nil,
				map[string]int{"alpha/k0": 0, "beta/k0": 0, "alpha/k1": 0}, errcode.FailedPrecondition,
			},
			"an instance that does not exist": {
				[]string{"alpha/k0 Append", "beta/k5 Append !0"}, []bool{false, true}, map[string]int{"alpha/k0": 1, "beta/k5": 0}, 0,
			},
		} {
			t.Run(fmt.Sprint(name, saga), func(t *testing.T) {
				x := newTable(t)
				s := x.submitAs(request{saga: saga}, c.steps...)
				x.restAll()
				wantCode(t, s, c.code)
				if c.code == 0 {
					wantSkipped(t, s, c.skipped...)
				}
				for at, n := range c.effect {
					x.wantPaths(s, n, at)
				}
				x.wantFree()
				x.database.persist(true) // also checks that versions have no gaps
				for _, concern := range simConcerns {
					x.takeOver(concern)
					if x.brokers.end(record.TopicPartition{Topic: processTopic(concern)}) > 0 {
						x.again(concern)
					}
				}
				x.restAll()
				wantCode(t, s, c.code)
				x.wantFree()
			})
		}
	}
}

// A visit whose steps are all skipped takes a shared lock and changes nothing.
func TestSkippedVisitTakesSharedLock(t *testing.T) {
	for _, takeOver := range []bool{false, true} {
		x := newTable(t)
		s := x.send(time.Hour, "alpha/k0 Append", "alpha/k1 Append !0", "beta/k0 Append <1")
		x.work("alpha")
		x.work("alpha")
		next := x.hide("beta")
		if takeOver {
			x.takeOver("alpha")
		}
		h := x.part("alpha").locks.Find(s.id, "k1")
		if h == nil || h.Write || h.Intent() != nil {
			t.Fatalf("got lock %+v, want a shared one", h)
		}
		reader := x.send(time.Hour, "alpha/k1 Look", "beta/k1 Append <0")
		writer := x.send(time.Hour, "alpha/k1 Append")
		x.work("alpha")
		x.work("beta")
		x.work("alpha")
		wantCode(t, reader, 0)
		if writer.responses > 0 {
			t.Error("the shared lock did not block the writer")
		}
		x.show(next)
		x.restAll()
		wantCode(t, s, 0)
		wantSkipped(t, s, false, true, false)
		wantCode(t, writer, 0)
		x.wantFree()
	}
}

// A condition that the processor cannot evaluate ends the transaction.
func TestInvalidConditionAbortsTransaction(t *testing.T) {
	for name, change := range map[string]func(*rkcyv1.Condition){
		"type":     func(c *rkcyv1.Condition) { c.FromType = "rpg.Gone" },
		"path":     func(c *rkcyv1.Condition) { c.FromPath = "gone" },
		"no path":  func(c *rkcyv1.Condition) { c.FromPath = "" },
		"operator": func(c *rkcyv1.Condition) { c.Operator = 99 },
		"order":    func(c *rkcyv1.Condition) { c.Operator = rkcyv1.Condition_OPERATOR_LESS },
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			s := x.send(time.Hour, "alpha/k0 Append", "beta/k0 Append !0")
			x.work("alpha")
			v := proto.CloneOf(x.lastVisit("beta"))
			x.hide("beta")
			change(v.Txn.Steps[1].SkipWhen[0])
			x.deliver(v)
			x.restAll()
			wantCode(t, s, errcode.InvalidArgument)
			x.wantPaths(s, 0, "alpha/k0", "beta/k0")
			x.wantFree()
		})
	}
}

// A transaction whose writes are all skipped gets exactly one response.
func TestSkippedTransactionRespondsOnce(t *testing.T) {
	x := newTable(t)
	s := x.send(time.Hour, "alpha/k0 Look", "alpha/k0 Append ~0")
	x.rest()
	x.takeOver("alpha")
	x.again("alpha")
	x.restAll()
	wantCode(t, s, 0)
}

// A client cannot introduce an unknown field into an instance. An unknown field that is already
// stored was written by a newer program, and is preserved.
func TestUnknownFieldsOfClients(t *testing.T) {
	k := newRelationRig(t, false)
	unknown := protowire.AppendVarint(protowire.AppendTag(nil, 1000, protowire.VarintType), 1)
	child := relationDefinitions()[1]
	child.Commands = append(child.Commands, concern.Command{Name: "Unpack", NewPayload: newPerson, NewResult: newPerson,
		Run: func(_ concern.Context, instance, _ proto.Message) (proto.Message, error) {
			instance.ProtoReflect().SetUnknown(unknown)
			return instance, nil
		}})
	set, err := NewCommandSet(child)
	k.must(err)
	k.served["process.child"].Commands = set
	k.run(0, create("child", "c1", "x", ""))
	k.run(errcode.InvalidArgument, do("child", "c1", "Unpack", &person{}))
	k.run(0, rename("child", "c1", "y"))

	k.persist()
	k.database["child/c1"].Value = append(k.database["child/c1"].GetValue(), unknown...)
	k.run(0, rename("child", "c1", "z"))
	k.persist()
	if !bytes.Contains(k.database["child/c1"].GetValue(), unknown) {
		t.Error("the field of a newer program was lost")
	}
}

// While the database is unavailable, instances with newly generated keys can still be created,
// including across a hop, a delay or a takeover. Other keys and unique values need a lookup, so
// they are rejected with an error that explains this.
func TestCreateWhileDatabaseIsUnavailable(t *testing.T) {
	inBothLayouts(t, func(k *relationRig) {
		k.run(0, create("child", "taken", "", ""))
		k.persist()
		k.unavailable = true
		var ids []txn.ID
		var keys []string
		for _, delay := range []time.Duration{0, time.Minute} {
			b := txn.New()
			key := b.NewKey()
			b.NotBefore(k.now.Add(delay))
			keys = append(keys, key)
			ids = append(ids, k.submitTo(b, func(b *txn.Builder) {
				parent := txn.Add(b, create("parent", key, "", ""))
				txn.After(b, txn.Add(b, create("child", key, "", key)), parent)
			}))
		}
		k.rest()
		k.takeOver(relationConcerns...)
		k.now = k.now.Add(time.Hour / 2)
		k.rest()
		for _, id := range ids {
			k.ended(id, 0)
		}
		for _, c := range []struct {
			step txn.TypedStep[*person]
			want string
		}{
			{create("child", "taken", "", ""), `cannot check whether child "taken" already exists`},
			{create("child", "free", "", ""), `cannot check whether child "free" already exists`},
			{rename("child", "taken", "x"), `child "taken" is not in memory`},
			{rename("parent", keys[0], "anna"), `cannot check whether parent_name "anna" already exists`},
		} {
			if m := k.run(errcode.Unavailable, c.step).GetError().GetMessage(); !strings.Contains(m, c.want) {
				t.Errorf("unexpected error message %q", m)
			}
		}
		// The generated keys now exist like any others.
		k.unavailable = false
		k.persist()
		k.run(errcode.AlreadyExists, create("child", keys[0], "", ""))
		k.run(errcode.AlreadyExists, create("parent", keys[1], "", ""))
		k.free()
	})
}
