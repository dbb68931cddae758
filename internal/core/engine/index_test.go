package engine

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// childIndex is the name of an index that lists the children of each parent in the order of their names.
const childIndex = "child_by_parent"

func (k *relationRig) withIndex() {
	child := relationDefinitions()[1]
	index := rkcyimpl.Index{Name: childIndex, Value: parentOf, Order: func(m proto.Message) []byte { return []byte(nameOf(m)) }}
	child.Indexes = []rkcyimpl.Index{index}
	k.define(child, datamodel.IndexConcern(index, child))
}

// scanAfter returns a function that calls steps without waiting for them, and returns a scan of the index.
func scanAfter(parent string, limit uint32, descending bool, steps ...txn.TypedStep[*person]) body {
	return func(tx txn.Tx) (proto.Message, error) {
		for _, s := range steps {
			txn.Call(tx, s)
		}
		keys, err := txn.Call(tx, indextree.Scan(childIndex, parent,
			&rkcyv1.IndexScan{Limit: cmp.Or(limit, 100), Descending: descending})).Get()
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
			k.wantKeys(k.submit(scanAfter("p", 0, false, create("child", "c1", "b", "p"),
				create("child", "c2", "a", "p"), create("child", "c3", "b", "p"))), "c2 c1 c3")
			k.wantKeys(k.submit(scanAfter("p", 1, true, rename("child", "c2", "c"))), "c2")
			k.persist()
			k.wantKeys(k.submit(scanAfter("p", 1, false, remove("child", "c1"))), "c3")
			k.wantKeys(k.submit(scanAfter("q", 0, false, do("child", "c3", "Move", &person{Concern: "q"}))), "c3")

			// The function starts at the index, so that the scans could run before the writes.
			k.wantKeys(k.submit(func(tx txn.Tx) (proto.Message, error) {
				if _, err := scanAfter("p", 0, false)(tx); err != nil {
					return nil, err
				}
				before := txn.Call(tx, indextree.Scan(childIndex, "p", &rkcyv1.IndexScan{Limit: 100}))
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
			k.persist()
			if k.database[childIndex+"/p"] != nil {
				k.t.Error("an empty list is in the database")
			}
			k.free()
		})
	}
}

// Transactions that take one entry after the other from a cold list do not each wait for a load.
func TestScanThatMissesLoadsTheFollowingEntries(t *testing.T) {
	const entries = 400 // several leaves
	for _, descending := range []bool{false, true} {
		k := newRelationRig(t, true)
		k.withIndex()
		k.run(0, create("parent", "p", "", ""))
		for i := range entries {
			k.run(0, create("child", fmt.Sprint("c", i), fmt.Sprintf("name-%04d", i), "p"))
		}
		k.persist()
		k.cacheBytes = 1 << 20
		k.takeOver()
		cold, missed := k.part("child").instances, 0
		for i := range uint64(entries) {
			key := fmt.Sprint("c", i)
			if descending {
				key = fmt.Sprint("c", entries-1-i)
			}
			if !cold.Has(key) {
				missed++
			}
			k.wantKeys(k.submit(func(tx txn.Tx) (proto.Message, error) {
				scan := &rkcyv1.IndexScan{Skip: i, Limit: 1, Descending: descending}
				keys, err := txn.Call(tx, indextree.Scan(childIndex, "p", scan)).Get()
				if err == nil {
					_, err = txn.Call(tx, do("child", keys.GetKeys()[0], txn.CommandRead, &person{})).Get()
				}
				return &list{Paths: keys.GetKeys()}, err
			}), key)
			if loaded := cold.Len(); i == 0 && loaded > 33 {
				t.Errorf("the first scan has loaded %d instances", loaded)
			}
		}
		if missed == 0 || missed > entries/16 {
			t.Errorf("descending: %v: %d of %d transactions have missed the cache", descending, missed, entries)
		}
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

// Long names make a deep tree. Each transaction starts with empty caches, and waits for the pages one after another.
func TestPagesLoadOnDemand(t *testing.T) {
	inBothLayouts(t, func(k *relationRig) {
		k.withIndex()
		var steps []txn.TypedStep[*person]
		var keys []string
		for i := range 40 {
			keys = append(keys, fmt.Sprintf("c%02d", i))
			steps = append(steps, create("child", keys[i], strings.Repeat("x", 900)+keys[i], "p"))
		}
		k.wantKeys(k.submit(scanAfter("p", 0, false, steps...)), strings.Join(keys, " "))
		for ; len(keys) > 0; keys = keys[2:] {
			k.persist()
			k.takeOver(k.concerns...)
			k.wantKeys(k.submit(scanAfter("p", 0, false, remove("child", keys[1]), remove("child", keys[0]))), strings.Join(keys[2:], " "))
		}
		k.persist()
		for at := range k.database {
			if strings.HasPrefix(at, childIndex) {
				k.t.Errorf("the list is empty, but the database has %s", at)
			}
		}
		k.free()
	})
}

func TestLongSortKeyIsRejected(t *testing.T) {
	k := newRelationRig(t, false)
	k.withIndex()
	if e := k.run(errcode.InvalidArgument, create("child", "c", strings.Repeat("x", 1025), "p")).
		GetError(); !strings.Contains(e.GetMessage(), childIndex) {
		t.Errorf("the error does not name the index: %v", e)
	}
	k.run(0, create("child", "c", strings.Repeat("x", 1024), "p"))
}

// A lookup sees the unique values that its transaction has taken and released, although their steps are deferred.
func TestLookupSeesOwnWrites(t *testing.T) {
	inBothLayouts(t, func(k *relationRig) {
		k.run(0, create("parent", "p1", "anna", ""))
		k.wantKeys(k.submit(func(tx txn.Tx) (proto.Message, error) {
			found := &list{}
			for _, steps := range [][]txn.TypedStep[*person]{
				nil, {rename("parent", "p1", "bert")}, {create("parent", "p2", "anna", "")},
				{remove("parent", "p2"), rename("parent", "p1", "anna")},
			} {
				for _, s := range steps {
					txn.Call(tx, s)
				}
				for _, name := range []string{"anna", "bert"} {
					read := func(key string) txn.TypedStep[*person] { return do("parent", key, txn.CommandRead, &person{}) }
					p, err := rkcyimpl.Lookup(tx, "parent_name", name, read, nameOf)
					if err != nil && txn.CodeOf(err) != errcode.NotFound {
						return nil, err
					}
					found.Paths = append(found.Paths, cmp.Or(p.GetKey(), "-"))
				}
			}
			return found, nil
		}), "p1 - - p1 p2 p1 p1 -")
		k.taken("anna=p1")
		k.free()
	})
}
