package engine

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Another program owns the name column of a child. Its writes reach cached instances, even ones
// with unflushed changes, and transactions do not overwrite them.
func TestColumnsOfOtherPrograms(t *testing.T) {
	inBothLayouts(t, func(k *relationRig) {
		child := modelOf(k.served["process.child"])
		child.Traits().Shared = true
		child.Definition.Keep = func(after, before proto.Message) error {
			if after == nil || before == nil || nameOf(after) == nameOf(before) {
				return nil
			}
			after.(*person).Command = nameOf(before)
			return txn.Errorf(errcode.FailedPrecondition, "the name changed")
		}
		touch := func(with string) txn.TypedStep[*person] {
			return do("child", "c", "Touch", &person{Payload: []byte(with)})
		}
		// name changes the column as the other program would, and optionally invalidates the cached
		// instance.
		name := func(name string, told bool) {
			t.Helper()
			row := &person{}
			k.must(proto.Unmarshal(k.database["child/c"].GetValue(), row))
			row.Command = name
			raw, err := proto.Marshal(row)
			k.must(err)
			k.database["child/c"] = &rkcyv1.Instance{
				Value: raw, Version: k.database["child/c"].GetVersion(), Incarnation: k.database["child/c"].GetIncarnation(),
			}
			if told {
				k.part("child").instances.Invalidate("c")
			}
		}
		want := func(name, payload string) {
			t.Helper()
			got := &person{}
			k.must(proto.Unmarshal(k.run(0, do("child", "c", txn.CommandRead, &person{})).GetValue(), got))
			direct := &person{}
			if value := k.part("child").instances.View().Lookup("c", false, nil).Value; value != nil {
				k.must(proto.Unmarshal(value.GetValue(), direct))
			} else {
				direct = got // it is not in memory
			}
			if got.GetCommand() != name || string(got.GetPayload()) != payload || !proto.Equal(got, direct) {
				t.Errorf("the child is %v, and %v in direct reads; want %s, %s", got, direct, name, payload)
			}
		}
		k.run(0, create("child", "c", "anna", ""), create("parent", "p", "x", ""))
		k.persist()
		k.run(errcode.FailedPrecondition, rename("child", "c", "eve"))
		k.run(0, touch("1"))
		name("bert", true)
		want("bert", "1")

		// The name changes while a transaction that read the old one is in flight.
		id := k.submitSteps(touch("2"), do("parent", "p", "Touch", &person{}))
		k.work("child", false)
		name("carl", true)
		k.rest()
		k.ended(id, 0)
		want("carl", "2")

		// The next owner restores a change that has the old name, and must reload the row.
		name("dora", false)
		k.takeOver("child")
		want("dora", "2")

		// While the database is unavailable, reads return the last known name.
		name("emil", true)
		k.unavailable = true
		want("dora", "2")
		k.unavailable, k.now = false, k.now.Add(refreshPause)
		k.run(0, touch("2"))
		want("emil", "2")

		// An instance inherits nothing from a deleted one, whose row remains until the changes are written.
		k.rest()
		k.persist()
		remove := do("child", "c", txn.CommandDelete, &person{})
		k.run(0, remove)
		k.run(0, create("child", "c", "finn", ""))
		name("emma", true)
		want("finn", "")
		k.takeOver("child")
		want("finn", "")
		k.rest()
		k.persist()
		id = k.submitSteps(remove, create("child", "c", "gina", ""), touch("4"), do("parent", "p", "Touch", &person{}))
		k.rest()
		k.ended(id, 0)
		k.takeOver("child")
		want("gina", "4")
		k.rest()
		k.persist()
		name("hugo", true)
		want("hugo", "4")

		k.rest()
		k.persist()
		delete(k.database, "child/c")
		k.part("child").instances.Invalidate("c")
		k.run(errcode.NotFound, touch("3"))
	})
}

// A change says whether it begins a new instance, also if it was a write intent during a takeover.
func TestChangesCarryTheirOrigin(t *testing.T) {
	inBothLayouts(t, func(k *relationRig) {
		remove, touch := do("child", "c", txn.CommandDelete, &person{}), do("child", "c", "Touch", &person{})
		k.run(0, create("parent", "p", "x", ""))
		for i, c := range []struct {
			steps []txn.TypedStep[*person]
			want  rkcyv1.Origin
		}{
			{[]txn.TypedStep[*person]{create("child", "c", "anna", ""), remove}, rkcyv1.Origin_ORIGIN_CREATED},
			{[]txn.TypedStep[*person]{create("child", "c", "anna", ""), touch}, rkcyv1.Origin_ORIGIN_CREATED},
			{[]txn.TypedStep[*person]{touch}, rkcyv1.Origin_ORIGIN_UNSPECIFIED},
			{[]txn.TypedStep[*person]{remove, create("child", "c", "bert", ""), touch}, rkcyv1.Origin_ORIGIN_REPLACED},
			{[]txn.TypedStep[*person]{remove}, rkcyv1.Origin_ORIGIN_UNSPECIFIED},
		} {
			id := k.submitSteps(append(c.steps, do("parent", "p", "Touch", &person{}))...)
			k.work("child", false)
			k.takeOver("child")
			k.rest()
			k.ended(id, 0)
			log, last := k.log[tpOfTopic(k.served["process.child"].Topics.Storage)], &rkcyv1.Change{}
			for n := len(log) - 1; last.GetKey() == ""; n-- { // skip outcome records
				k.must(proto.Unmarshal(log[n].Value, last))
			}
			if txn.ID(last.GetTxnId()) != id || last.GetOrigin() != c.want {
				t.Errorf("case %d: the last change is %v, want the origin %v", i, last, c.want)
			}
		}
	})
}
