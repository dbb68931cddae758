package engine

import (
	"fmt"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

func TestRelationKeepsListsAndAllowsNoOrphan(t *testing.T) {
	type steps = []txn.TypedStep[*person]
	inBothLayouts(t, func(k *relationRig) {
		k.withRelation()
		k.run(0, create("parent", "p1", "anna", ""), create("parent", "p2", "bert", ""))
		for _, c := range []struct {
			what     string
			steps    steps
			code     errcode.Code
			one, two string // expected children of p1 and p2
		}{
			{"create", steps{create("child", "c2", "x", "p1")}, 0, "c2", ""},
			{"in order of key", steps{create("child", "c1", "y", "p1")}, 0, "c1 c2", ""},
			{"move", steps{moveTo("c1", "p2")}, 0, "c2", "c1"},
			{"move to a missing parent", steps{moveTo("c1", "p9")}, errcode.NotFound, "c2", "c1"},
			{"move through a missing parent", steps{moveTo("c1", "p9"), moveTo("c1", "p2")}, 0, "c2", "c1"},
			{"delete a parent", steps{remove("parent", "p2")}, errcode.FailedPrecondition, "c2", "c1"},
			{"replace a parent", steps{remove("parent", "p2"), create("parent", "p2", "", "")}, 0, "c2", "c1"},
			{
				"delete a parent, and replace its child", steps{remove("child", "c1"), remove("parent", "p2"),
					create("child", "c1", "", "p2")},
				errcode.FailedPrecondition, "c2", "c1",
			},
			{"clear the reference", steps{moveTo("c1", "")}, 0, "c2", ""},
			{"delete a parent without children", steps{remove("parent", "p2")}, 0, "c2", ""},
			{"move to a deleted parent", steps{moveTo("c1", "p2")}, errcode.NotFound, "c2", ""},
			{"delete a parent before its child", steps{remove("parent", "p1"), remove("child", "c2")}, 0, "", ""},
		} {
			k.t.Log(c.what)
			k.run(c.code, c.steps...)
			k.knows("p1", c.one)
			k.knows("p2", c.two)
			k.consistent()
		}
		k.free()
	})
}

// The check on delete refuses if it cannot read the list.
func TestParentIsNotDeletedWithoutItsList(t *testing.T) {
	inBothLayouts(t, func(k *relationRig) {
		k.withRelation()
		k.run(0, create("parent", "p1", "", ""), create("child", "c1", "x", "p1"))
		k.persist()
		k.run(0, do("parent", "p1", "Touch", &person{})) // keeps the parent in memory
		k.unavailable = true
		k.run(errcode.Unavailable, remove("parent", "p1"))
		k.unavailable = false
		if e := k.run(errcode.FailedPrecondition, remove("parent", "p1")).
			GetError(); e.GetDetails()[errdetail.Constraint] != childrenIndex {
			k.t.Errorf("the error %v does not name the index", e)
		}
		k.free()
	})
}

// One transaction can create a parent and its child.
func TestParentAndChildInOneTransaction(t *testing.T) {
	parent, child := create("parent", "p1", "anna", ""), create("child", "c1", "x", "p1")
	for name, steps := range map[string][]txn.TypedStep[*person]{
		"parent first": {parent, child}, "child first": {child, parent},
		"and changed": {parent, child, rename("parent", "p1", "bert"), rename("child", "c1", "x")},
		"and again":   {parent, child, remove("child", "c1"), create("child", "c1", "x", "p1")},
	} {
		t.Run(name, func(t *testing.T) {
			inBothLayouts(t, func(k *relationRig) {
				k.withRelation()
				k.run(0, steps...)
				k.knows("p1", "c1")
				k.consistent()
				k.free()
			})
		})
	}
}

// Concurrent transactions cannot create more children than the parent allows, in any interleaving.
func TestLimitOfChildren(t *testing.T) {
	for turn := range 8 {
		inBothLayouts(t, func(k *relationRig) {
			k.withRelation()
			k.run(0, create("parent", "p1", "anna", ""))
			var ids []txn.ID
			for i := range 5 {
				ids = append(ids, k.submit(addTo("p1", fmt.Sprint("c", i), "x")))
				if turn>>(i%3)&1 == 1 {
					k.work(k.concerns[(turn+i)%3], false)
				}
			}
			k.rest()
			made := 0
			for _, id := range ids {
				switch a := k.response(id); a.GetError().GetCode() {
				case 0:
					made++
				case errcode.FailedPrecondition:
				default:
					k.t.Errorf("%v", a.GetError())
				}
			}
			if made != mostChildren {
				k.t.Errorf("%d children were made, want %d", made, mostChildren)
			}
			k.consistent()
			k.free()
		})
	}
}

// If a parent is deleted while a child is being added, exactly one of the two transactions is
// rejected.
func TestParentDeletedWhileChildIsMade(t *testing.T) {
	for turn := range 16 {
		inBothLayouts(t, func(k *relationRig) {
			k.withRelation()
			k.run(0, create("parent", "p1", "anna", ""))
			var add txn.ID
			if turn%2 == 0 {
				add = k.submitSteps(create("child", "c1", "x", "p1"))
			}
			gone := k.submitSteps(remove("parent", "p1"))
			if turn%2 == 1 {
				add = k.submitSteps(create("child", "c1", "x", "p1"))
			}
			for i := range 3 {
				if turn>>(i+1)&1 == 1 {
					k.work(k.concerns[(turn+i)%3], false)
				}
			}
			k.rest()
			a, g := k.response(add).GetError().GetCode(), k.response(gone).GetError().GetCode()
			if a == 0 && g != errcode.FailedPrecondition || g == 0 && a != errcode.NotFound || a != 0 && g != 0 {
				k.t.Errorf("adding ended in %v, deleting in %v", a, g)
			}
			k.consistent()
			if (k.database["child/c1"] == nil) != (k.database["parent/p1"] == nil) {
				k.t.Error("a child without parent")
			}
			k.free()
		})
	}
}

// The result is the same after a crash or a takeover at any batch.
func TestRelationsSurviveFaults(t *testing.T) {
	scenarios := map[string]struct {
		run  func(k *relationRig) []txn.ID
		want string // children of p1 and p2, separated by "|"
		name string // contents of the unique index
	}{
		"add a child": {func(k *relationRig) []txn.ID { return []txn.ID{k.submit(addTo("p1", "c2", "new"))} }, "c1 c2|", "anna=p1 bert=p2"},
		"move a child": {func(k *relationRig) []txn.ID {
			return []txn.ID{k.submitSteps(moveTo("c1", "p2"))}
		}, "|c1", "anna=p1 bert=p2"},
		"delete a child": {func(k *relationRig) []txn.ID { return []txn.ID{k.submitSteps(remove("child", "c1"))} },
			"|", "anna=p1 bert=p2"},
		"delete a parent": {func(k *relationRig) []txn.ID { return []txn.ID{k.submitSteps(remove("parent", "p2"))} }, "c1|", "anna=p1"},
		"rename a parent": {func(k *relationRig) []txn.ID { return []txn.ID{k.submitSteps(rename("parent", "p1", "carl"))} },
			"c1|", "bert=p2 carl=p1"},
		"rename and add": {func(k *relationRig) []txn.ID {
			return []txn.ID{k.submitSteps(rename("parent", "p1", "carl"), create("child", "c2", "y", "p1"), rename("child", "c1", "z"))}
		}, "c1 c2|", "bert=p2 carl=p1"},
		"names change hands": {func(k *relationRig) []txn.ID {
			a := k.submitSteps(rename("parent", "p1", "carl"))
			k.rest()
			return []txn.ID{a, k.submitSteps(rename("parent", "p2", "anna"))}
		}, "c1|", "anna=p2 carl=p1"},
	}
	for name, s := range scenarios {
		t.Run(name, func(t *testing.T) {
			inBothLayouts(t, func(outer *relationRig) {
				for _, mode := range []string{"crash", "take over"} {
					for at := 0; ; at++ {
						k := newRelationRig(outer.t, outer.together)
						k.withRelation()
						k.run(0, create("parent", "p1", "anna", ""), create("parent", "p2", "bert", ""))
						k.run(0, create("child", "c1", "x", "p1"))
						ids := s.run(k)
						batches, hit := 0, false
						for busy := true; busy; {
							busy = false
							for _, c := range k.concerns {
								crash := mode == "crash" && batches == at
								if k.work(c, crash) {
									busy = true
									if batches == at {
										hit = true
										k.persist()
										k.takeOver(c)
									}
									batches++
								}
							}
						}
						for _, id := range ids {
							k.ended(id, 0)
						}
						one, two, _ := strings.Cut(s.want, "|")
						k.knows("p1", one)
						k.knows("p2", two)
						k.taken(s.name)
						k.consistent()
						k.free()
						if !hit {
							if at == 0 {
								k.t.Fatal("no batch was hit")
							}
							break
						}
						if k.t.Failed() {
							k.t.Fatalf("%s at batch %d", mode, at)
						}
					}
				}
			})
		})
	}
}

// An instance may refer to another of the same Concern, or to itself.
func TestRelationWithinAConcern(t *testing.T) {
	inBothLayouts(t, func(k *relationRig) {
		child, index := relationDefinitions()[1], rkcyimpl.Index{Name: childrenIndex, Value: parentOf}
		child.Indexes = []rkcyimpl.Index{index}
		child.References = []rkcyimpl.Reference{{Concern: "child", Key: parentOf, Index: childrenIndex}}
		k.define(datamodel.WithReferrers(child, []rkcyimpl.Concern{child}), datamodel.IndexConcern(index, child))
		k.run(0, create("child", "c1", "x", "c1"))
		k.run(0, create("child", "c2", "y", "c1"))
		k.knows("c1", "c1 c2")
		k.run(errcode.FailedPrecondition, remove("child", "c1"))
		k.run(0, remove("child", "c2"))
		k.run(0, remove("child", "c1"))
		k.knows("c1", "")
		k.free()
	})
}
