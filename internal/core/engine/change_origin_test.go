package engine

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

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
