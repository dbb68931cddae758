package engine

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func wantSkipped(t *testing.T, s *simTxn, want ...bool) {
	t.Helper()
	for i := range want {
		if got := valueOf(s, i) == ""; got != want[i] {
			t.Errorf("line %d: skipped = %v, want %v", i, got, want[i])
		}
	}
}

// A function takes the same branches in every replay, wherever the results that it tests come from.
func TestBranches(t *testing.T) {
	for _, saga := range []bool{false, true} {
		for name, c := range map[string]struct {
			steps   []string
			skipped []bool
			effect  map[string]int
			code    errcode.Code
		}{
			"same visit, skipped": {[]string{"alpha/k0 Look", "alpha/k0 Append ~0"}, []bool{false, true}, map[string]int{"alpha/k0": 0}, 0},
			"same visit, runs": {[]string{"alpha/k0 Look", "alpha/k0 Append !0"}, []bool{false, false},
				map[string]int{"alpha/k0": 1}, 0},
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
			"on a step that was skipped": {
				[]string{"alpha/k0 Append", "beta/k0 Append !0", "beta/k1 Append ~1"},
				[]bool{false, true, true},
				map[string]int{"alpha/k0": 1, "beta/k0": 0, "beta/k1": 0}, 0,
			},
			"the last visit": {[]string{"alpha/k0 Append", "beta/k0 Append !0"}, []bool{false, true},
				map[string]int{"alpha/k0": 1, "beta/k0": 0}, 0},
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
					if x.brokers.end(logrecord.TopicPartition{Topic: processTopic(concern)}) > 0 {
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
	child.Commands = append(child.Commands, rkcyimpl.Command{Name: "Unpack", NewPayload: newPerson, NewResult: newPerson,
		Run: func(_ concern.Context, instance, _ proto.Message) (proto.Message, error) {
			instance.ProtoReflect().SetUnknown(unknown)
			return instance, nil
		}})
	set, err := datamodel.New(child)
	k.must(err)
	k.served["process.child"].Model = set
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
		createBoth := register(k.functions, false, func(tx txn.Tx) (proto.Message, error) {
			key := tx.NewKey()
			return tied(create("parent", key, "", ""), create("child", key, "", key))(tx)
		})
		for _, delay := range []time.Duration{0, time.Minute} {
			ids = append(ids, k.submitCall(createBoth.At(k.now.Add(delay)).Step))
		}
		k.rest()
		k.takeOver(relationConcerns...)
		k.now = k.now.Add(time.Hour / 2)
		k.rest()
		var keys []string
		for _, id := range ids {
			child := &person{}
			k.must(proto.Unmarshal(k.ended(id, 0).GetValue(), child))
			keys = append(keys, child.GetKey())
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

// A saga's step can publish a generated key, and another transaction can then create its instance.
func TestPublishedKeyOfSagaIsLookedUp(t *testing.T) {
	k := newRelationRig(t, false)
	var key string
	id := k.submitSaga(func(tx txn.Tx) (proto.Message, error) {
		key = tx.NewKey()
		return tied(create("child", "c1", key, ""), create("parent", key, "", ""))(tx)
	})
	k.work("child", false)
	next := k.holdBack("parent")
	k.run(0, create("parent", key, "anna", ""))
	k.persist()
	k.append(next)
	k.rest()
	k.ended(id, errcode.AlreadyExists)
	k.taken("anna=" + key)
}
