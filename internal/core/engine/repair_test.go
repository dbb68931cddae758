package engine

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func personAt(version uint64, key, name, parent string) *rkcyv1.Instance {
	return &rkcyv1.Instance{Version: version, Value: marshal(&person{Key: key, Command: name, Concern: parent})}
}

// repair runs a repair that requires a version, and checks its error code.
func (k *relationRig) repair(code errcode.Code, concern, key string, version uint64, before, after *rkcyv1.Instance) {
	k.t.Helper()
	require := &txn.Precondition{Absent: true}
	if version > 0 {
		require = atVersion(version)
	}
	id := k.submitCall(txn.Step{
		Concern: concern, Key: key, Command: txnstate.CommandRepair,
		Payload: &rkcyv1.RepairPayload{Before: before, After: after}, Precondition: require,
	})
	k.rest()
	k.ended(id, code)
	k.persist()
}

// Unique indexes have not seen an edited row, so they change only if the repair accepts it.
func TestRepairUpdatesUniqueValuesFromLoggedState(t *testing.T) {
	inBothLayouts(t, func(k *relationRig) {
		k.run(0, create("parent", "p1", "anna", ""))
		k.run(0, create("parent", "p2", "bert", ""))
		k.persist()

		k.database["parent/p1"] = personAt(1, "p1", "bert", "")
		k.repair(errcode.AlreadyExists, "parent", "p1", 1, personAt(1, "p1", "anna", ""), personAt(1, "p1", "bert", ""))
		k.repair(errcode.FailedPrecondition, "parent", "p1", 7, nil, personAt(1, "p1", "anna", ""))
		k.repair(0, "parent", "p1", 1, nil, personAt(1, "p1", "anna", ""))
		k.taken("anna=p1 bert=p2")

		k.database["parent/p1"] = personAt(2, "p1", "carl", "")
		k.repair(0, "parent", "p1", 2, personAt(2, "p1", "anna", ""), personAt(2, "p1", "carl", ""))
		k.taken("bert=p2 carl=p1")

		k.database["parent/p3"] = personAt(1, "p3", "bert", "")
		k.repair(0, "parent", "p3", 1, nil, &rkcyv1.Instance{})
		k.taken("bert=p2 carl=p1")
		if k.database["parent/p3"] != nil {
			k.t.Error("the inserted row was not deleted")
		}
		k.free()
	})
}

func TestRepairOfDeletedRowKeepsVersionAndChildren(t *testing.T) {
	inBothLayouts(t, func(k *relationRig) {
		k.withRelation()
		k.run(0, create("parent", "p1", "anna", ""))
		k.run(0, create("child", "c1", "tom", "p1"))
		k.run(0, rename("parent", "p1", "bert"))
		k.persist()
		logged := k.database["parent/p1"]
		delete(k.database, "parent/p1")
		k.repair(0, "parent", "p1", 0, nil, logged)
		if got := k.database["parent/p1"].GetVersion(); got != 3 {
			k.t.Errorf("the version is %d, want 3", got)
		}
		k.knows("p1", "c1")

		k.run(0, create("parent", "p2", "", ""))
		k.database["child/c1"] = personAt(1, "c1", "tom", "p2")
		k.repair(0, "child", "c1", 1, personAt(1, "c1", "tom", "p1"), personAt(1, "c1", "tom", "p2"))
		k.knows("p1", "")
		k.knows("p2", "c1")

		k.repair(errcode.FailedPrecondition, "parent", "p2", 1, nil, &rkcyv1.Instance{})
		k.consistent()

		// The lists have the current state, as they do once they have been rebuilt from an edited row.
		k.repair(0, "child", "c1", 2, nil, personAt(1, "c1", "tom", "p1"))
		k.knows("p1", "c1")
		k.knows("p2", "")
	})
}

func TestRepairRejectsInvalidSteps(t *testing.T) {
	inBothLayouts(t, func(k *relationRig) {
		k.repair(errcode.InvalidArgument, "parent", "p1", 0, nil, nil)
		k.run(errcode.InvalidArgument, do("parent", "p1", txnstate.CommandRepair, &person{}))
	})
}

// The states in a repair come from its submitter. Invalid text in them must not become the key of an added step.
func TestRepairRejectsInvalidText(t *testing.T) {
	inBothLayouts(t, func(k *relationRig) {
		k.run(0, create("parent", "p1", "anna", ""))
		k.persist()
		invalid := &rkcyv1.Instance{Version: 1, Value: codec.AppendTrusted(nil, &person{Key: "p1", Command: "\xff"})}
		k.repair(errcode.InvalidArgument, "parent", "p1", 1, invalid, personAt(1, "p1", "bert", ""))
		k.repair(errcode.InvalidArgument, "parent", "p1", 1, personAt(1, "p1", "anna", ""), invalid)
		k.taken("anna=p1")
	})
}
