package engine

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// childIndex is the name of an index that lists the children of each parent in the order of their names.
const childIndex = "child_by_parent"

func (k *relationRig) withIndex() {
	child := relationDefinitions()[1]
	index := concern.Index{Name: childIndex, Value: parentOf, Order: func(m proto.Message) []byte { return []byte(nameOf(m)) }}
	child.Indexes = []concern.Index{index}
	k.define(child, index.Definition("child"))
}

// scanAfter returns a function that calls steps without waiting for them, and returns a scan of the index.
func scanAfter(parent string, limit uint32, descending bool, steps ...txn.TypedStep[*person]) body {
	return func(tx txn.Tx) (proto.Message, error) {
		for _, s := range steps {
			txn.Call(tx, s)
		}
		keys, err := txn.Call(tx, concern.Scan(childIndex, parent, limit, descending)).Get()
		return &list{Paths: keys.GetKeys()}, err
	}
}

// wantKeys waits for a transaction that responds with keys, and checks them.
func (k *relationRig) wantKeys(id txn.ID, want string) {
	k.t.Helper()
	k.rest()
	got := &list{}
	k.must(proto.Unmarshal(k.ended(id, 0).GetValue(), got))
	if text := strings.Join(got.GetPaths(), " "); text != want {
		k.t.Errorf("got keys %q, want %q", text, want)
	}
}

// A scan sees the earlier calls of its transaction and not the later ones, wherever the instances are.
func TestScanSeesOwnWrites(t *testing.T) {
	for _, strict := range []bool{false, true} {
		inBothLayouts(t, func(k *relationRig) {
			k.strict = strict
			k.withIndex()
			k.wantKeys(k.submit(scanAfter("p", 0, false)), "")
			k.wantKeys(k.submit(scanAfter("p", 0, false, create("child", "c1", "b", "p"), create("child", "c2", "a", "p"), create("child", "c3", "b", "p"))), "c2 c1 c3")
			k.wantKeys(k.submit(scanAfter("p", 1, true, rename("child", "c2", "c"))), "c2")
			k.persist()
			k.wantKeys(k.submit(scanAfter("p", 1, false, remove("child", "c1"))), "c3")
			k.wantKeys(k.submit(scanAfter("q", 0, false, do("child", "c3", "Move", &person{Concern: "q"}))), "c3")

			// The function starts at the index, so that the scans could run before the writes.
			k.wantKeys(k.submit(func(tx txn.Tx) (proto.Message, error) {
				if _, err := scanAfter("p", 0, false)(tx); err != nil {
					return nil, err
				}
				before := txn.Call(tx, concern.Scan(childIndex, "p", 0, false))
				after, err := scanAfter("p", 0, false, create("child", "c4", "a", "p"))(tx)
				if err != nil {
					return nil, err
				}
				txn.Call(tx, remove("child", "c2"))
				keys, err := before.Get()
				return &list{Paths: append(append(keys.GetKeys(), "then"), after.(*list).GetPaths()...)}, err
			}), "c2 then c4 c2")

			k.run(errcode.NotFound, create("child", "c5", "a", "p"), remove("parent", "nobody"))
			k.run(errcode.AlreadyExists, create("child", "c3", "a", "p"))
			k.wantKeys(k.submit(scanAfter("p", 0, false)), "c4")
			k.run(0, remove("child", "c4"))
			if k.persist(); k.database[childIndex+"/p"] != nil {
				k.t.Error("an empty list is in the database")
			}
			k.free()
		})
	}
}

// An insert waits for a transaction that has scanned its value, even if the list was empty.
func TestScanSeesNoPhantoms(t *testing.T) {
	k := newRelationRig(t, false)
	k.withIndex()
	k.run(0, create("parent", "p", "", ""))
	reader := k.submit(func(tx txn.Tx) (proto.Message, error) {
		if _, err := scanAfter("p", 0, false)(tx); err != nil {
			return nil, err
		}
		if _, err := txn.Call(tx, do("parent", "p", "Touch", &person{})).Get(); err != nil {
			return nil, err
		}
		return scanAfter("p", 0, false)(tx)
	})
	k.work(childIndex, false)
	next := k.holdBack("parent")
	k.takeOver(childIndex)
	writer := k.submitSteps(create("child", "c1", "x", "p"))
	k.run(0, create("child", "c2", "x", "q")) // another value is not locked
	if len(k.responses[writer]) > 0 {
		t.Fatal("the insert did not wait")
	}
	k.append(next)
	k.wantKeys(reader, "")
	k.ended(writer, 0)
	k.wantKeys(k.submit(scanAfter("p", 0, false)), "c1")
	k.free()
}

// A full list rejects further instances, but can still shrink.
func TestFullIndexListRejectsInsert(t *testing.T) {
	inBothLayouts(t, func(k *relationRig) {
		k.withIndex()
		long := strings.Repeat("x", sizeLimits{defaultRecordBytes}.instance()*2/7)
		for i := range 3 {
			k.run(0, create("child", fmt.Sprint("c", i), long, "p"))
		}
		if e := k.run(errcode.ResourceExhausted, create("child", "c3", long, "p")).GetError(); !strings.Contains(e.GetMessage(), childIndex) {
			k.t.Errorf("the error does not name the index: %v", e)
		}
		k.run(errcode.NotFound, do("child", "c3", txn.CommandRead, &person{}))
		k.wantKeys(k.submit(scanAfter("p", 0, false, remove("child", "c0"), create("child", "c3", long, "p"))), "c1 c2 c3")
		k.free()
	})
}
