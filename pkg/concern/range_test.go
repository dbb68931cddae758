package concern_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/indexed"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/realm"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

type (
	body   = func(txn.Tx) (any, error)
	purses = concern.Range[realm.PurseKey, *realm.Purse, int64]
)

// evaluate runs a function on a Concern that setup has filled, and returns its result or the code of its error as text.
func evaluate(t *testing.T, d platform.Concern, caller txn.Caller, setup func(*concerntest.Runner), run body) string {
	t.Helper()
	f := txn.NewFunction("f", func(tx txn.Tx, _ *rkcyv1.Empty) (*wrapperspb.StringValue, error) {
		result, err := run(tx)
		return wrapperspb.String(fmt.Sprint(result)), err
	})
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: []platform.Concern{d}, Functions: []txn.Function{f}})
	setup(r)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute) // with the race detector, a sweep can exceed the default
	defer cancel()
	result, err := txn.Do(txn.WithCaller(ctx, caller), r, txn.Invoke[*wrapperspb.StringValue](f, &rkcyv1.Empty{}))
	if err != nil {
		t.Log(err)
		return errcode.Name(txn.CodeOf(err))
	}
	return result.GetValue()
}

func purse(id any, gold int64) *realm.Purse {
	return &realm.Purse{Id: fmt.Sprint("r/", id), Owner: fmt.Sprint(id), Gold: gold}
}

func keyOf(id any) realm.PurseKey { return realm.PurseKey{Realm: "r", Id: fmt.Sprint(id)} }

// withPurses evaluates a function on the purses 1 to n, each of which has ten times its number in gold. The richest is first.
func withPurses(t *testing.T, n int64, run func(realm.PurseCalls, purses) (any, error)) string {
	t.Helper()
	return evaluate(t, realm.NewPurse(nil), txn.Caller{}, func(r *concerntest.Runner) {
		for i := range n {
			r.Put(purse(i+1, 10*(i+1)))
		}
	}, func(tx txn.Tx) (any, error) { return run(realm.Purses(tx), realm.Purses(tx).ByGold("r")) })
}

// loop returns the owners of the purses that a loop meets.
func loop(r purses, each func(*realm.Purse)) (string, error) {
	var met []string
	for p, err := range r.All() {
		if err != nil {
			return "", err
		}
		met = append(met, p.GetOwner())
		each(p)
	}
	return strings.Join(met, " "), nil
}

func TestLoopMayChangeItsList(t *testing.T) {
	for name, c := range map[string]struct {
		each func(realm.PurseCalls, *realm.Purse)
		want string
	}{
		"deletes each": {func(c realm.PurseCalls, p *realm.Purse) { c.Delete(p.Key()) }, "7:70 6:60 5:50 4:40 3:30 2:20 1:10"},
		"moves each ahead": {func(c realm.PurseCalls, p *realm.Purse) { c.Update(purse(p.GetOwner(), p.GetGold()-15), "gold") },
			"7:70 6:60 5:50 4:40 3:30 2:20 1:10"},
		"changes what was read ahead": {func(c realm.PurseCalls, p *realm.Purse) {
			if p.GetOwner() == "4" {
				c.Delete(keyOf(3))
				c.Update(purse(2, 21), "gold")
				c.Update(purse(1, 99), "gold")
				c.Create(purse("new", 30))
			}
		}, "7:70 6:60 5:50 4:40 new:30 2:21"},
	} {
		got := withPurses(t, 7, func(calls realm.PurseCalls, all purses) (any, error) {
			var met []string
			_, err := loop(all, func(p *realm.Purse) {
				met = append(met, fmt.Sprint(p.GetOwner(), ":", p.GetGold()))
				c.each(calls, p)
			})
			return strings.Join(met, " "), err
		})
		if got != c.want {
			t.Errorf("a loop that %s meets %s, want %s", name, got, c.want)
		}
	}
}

func TestRangeIsNarrowed(t *testing.T) {
	list := func(r purses) (any, error) { return loop(r, func(*realm.Purse) {}) }
	owner := func(p *realm.Purse, err error) (any, error) { return p.GetOwner(), err }
	for i, c := range []struct {
		run  func(purses) (any, error)
		want string
	}{
		{func(r purses) (any, error) { return list(r.AtLeast(20).Below(50)) }, "4 3 2"},
		{func(r purses) (any, error) { return list(r.Above(20).AtMost(50).AtMost(60).Reverse()) }, "3 4 5"},
		{func(r purses) (any, error) { return list(r.Above(50).Below(20)) }, ""},
		{func(r purses) (any, error) { return list(r.Limit(4).Skip(1)) }, "6 5 4 3"},
		{func(r purses) (any, error) { return list(r.After(r.Cursor(purse(3, 30)))) }, "2 1"},
		{func(r purses) (any, error) { return list(r.After(r.Cursor(purse("gone", 55))).Reverse()) }, "6 7"},
		{func(r purses) (any, error) { return list(r.AtMost(20).After(r.Cursor(purse(6, 60)))) }, "2 1"},
		{func(r purses) (any, error) { return list(r.After("?")) }, "INVALID_ARGUMENT"},
		{func(r purses) (any, error) { return r.Below(70).Skip(2).Count().Get() }, "4"},
		{func(r purses) (any, error) { return owner(r.Reverse().At(2)) }, "3"},
		{func(r purses) (any, error) { return owner(r.Limit(2).At(2)) }, "NOT_FOUND"},
		{func(r purses) (any, error) { return owner(r.At(-1)) }, "INVALID_ARGUMENT"},
		{func(r purses) (any, error) { return r.Rank(keyOf(5)) }, "2"},
		{func(r purses) (any, error) { return r.Reverse().Above(10).Rank(keyOf(5)) }, "3"},
		{func(r purses) (any, error) { return r.Above(50).Rank(keyOf(5)) }, "NOT_FOUND"},
		{func(r purses) (any, error) { return r.Below(50).Rank(keyOf(5)) }, "NOT_FOUND"},
	} {
		if got := withPurses(t, 7, func(_ realm.PurseCalls, all purses) (any, error) { return c.run(all) }); got != c.want {
			t.Errorf("case %d: got %q, want %q", i, got, c.want)
		}
	}
}

func TestLoopReadsLittleAhead(t *testing.T) {
	for consumed, calls := range map[int]string{1: "2", 2: "5", 10: "19"} { // scans and reads
		got := evaluate(t, realm.NewPurse(nil), txn.Caller{}, func(r *concerntest.Runner) {
			for i := range 100 {
				r.Put(purse(i, 0))
			}
		}, func(tx txn.Tx) (any, error) {
			n := 0
			for _, err := range realm.Purses(tx).ByGold("r").All() {
				n++
				if err != nil || n == consumed {
					_, calls := tx.Writes("", 0)
					return calls, err
				}
			}
			return "too few", nil
		})
		if got != calls {
			t.Errorf("a loop over %d instances makes %s calls, want %s", consumed, got, calls)
		}
	}
}

// The sweep makes 7,200 calls, and 12,000 steps maintain the indexes.
func TestSweepOfManyInstances(t *testing.T) {
	got := withPurses(t, 1200, func(c realm.PurseCalls, all purses) (any, error) {
		_, err := loop(all, func(p *realm.Purse) {
			for gold := range int64(4) {
				c.Update(purse(p.GetOwner(), gold), "gold")
			}
			c.Delete(p.Key())
		})
		if err != nil {
			return nil, err
		}
		return all.Count().Get()
	})
	if got != "0" {
		t.Errorf("the sweep leaves %s", got)
	}
}

func TestSagaCannotIterate(t *testing.T) {
	saga := txn.NewSaga("s", func(s txn.Saga, _ *rkcyv1.Empty) (*realm.Purse, error) { return realm.Purses(s).ByGold("r").First() })
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: []platform.Concern{realm.NewPurse(nil)}, Functions: []txn.Function{saga}})
	if _, err := txn.Do(t.Context(), r, txn.Invoke[*realm.Purse](saga, &rkcyv1.Empty{})); txn.CodeOf(err) != errcode.InvalidArgument {
		t.Errorf("got %v", err)
	}
}

func TestEndUserScansOnlyVisibleLists(t *testing.T) {
	type rule = rkcyv1.Visibility
	const denied = "PERMISSION_DENIED"
	queue := func(tx txn.Tx) (any, error) { return indexed.Tickets(tx).AsCaller().Queue().Count().Get() }
	of := func(owner *string) body {
		return func(tx txn.Tx) (any, error) { return indexed.Tickets(tx).AsCaller().ByOwner(owner).Keys().Get() }
	}
	allBut := func(field string) *string { return testkit.AllBut(&indexed.Ticket{}, field) }
	for name, c := range map[string]struct {
		rule   *rule
		caller string
		run    body
		want   string
	}{
		"no rule":       {nil, "ann", of(new("ann")), denied},
		"public":        {&rule{Public: true, Shows: allBut("tag")}, "ann", queue, "2"},
		"private order": {&rule{Public: true, Shows: allBut("score")}, "ann", queue, denied},
		"private by": {&rule{Public: true, Owner: []string{"owner"}, Shows: allBut("owner")}, "bob",
			of(new("ann")), denied},
		"own list, private order": {&rule{Owner: []string{"owner"}, Shows: allBut("tag")}, "ann", of(new("ann")), "[a]"},
		"list of another owner":   {&rule{Owner: []string{"owner"}}, "bob", of(new("ann")), denied},
		"list of all owners":      {&rule{Owner: []string{"owner"}}, "ann", queue, denied},
		"name like a marker":      {&rule{Owner: []string{"owner"}}, "%null", of(nil), denied},
		"own tenant":              {&rule{Tenant: "owner"}, "ann", of(new("ann")), "[a]"},
		"all tenants":             {&rule{Public: true, Tenant: "owner"}, "ann", queue, denied},
		"predicate":               {&rule{Public: true, Custom: true}, "ann", queue, denied},
		"masked instance": {&rule{Public: true, Shows: allBut("type")}, "ann", func(tx txn.Tx) (any, error) {
			first, err := indexed.Tickets(tx).AsCaller().Queue().First()
			return first.GetId() + first.GetType(), err
		}, "a"},
	} {
		d := indexed.NewTicket(nil)
		d.Visibility = c.rule
		if c.rule.GetCustom() {
			d.Level = func(txn.Caller, proto.Message) concern.Level { return concern.Full }
		}
		got := evaluate(t, d, txn.Caller{ID: c.caller, Name: c.caller, Tenant: c.caller, EndUser: true}, func(r *concerntest.Runner) {
			r.Put(&indexed.Ticket{Id: "a", Owner: new("ann"), Type: "secret"}, &indexed.Ticket{Id: "b"})
		}, c.run)
		if got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

// Whether an instance is listed reveals the fields in "where".
func TestEndUserCannotScanByPrivateFilter(t *testing.T) {
	ann := txn.Caller{ID: "ann", Name: "ann", EndUser: true} // an end user without a name is anonymous
	for private, want := range map[string]string{"carrier": "PERMISSION_DENIED", "total": "0"} {
		d := indexed.NewShipment(nil)
		d.Visibility = &rkcyv1.Visibility{Public: true, Shows: testkit.AllBut(d.New(), private)}
		got := evaluate(t, d, ann, func(*concerntest.Runner) {}, func(tx txn.Tx) (any, error) {
			return indexed.Shipments(tx).AsCaller().Unsent(1).Count().Get()
		})
		if got != want {
			t.Errorf("%s is private: got %s, want %s", private, got, want)
		}
	}
}

func TestLookupRevealsNoPrivateField(t *testing.T) {
	for caller, want := range map[string]string{"ann": "r/1", "bob": "NOT_FOUND"} {
		d := realm.NewPurse(nil)
		d.Visibility = &rkcyv1.Visibility{Public: true, Owner: []string{"owner"}, Shows: testkit.AllBut(d.New(), "email")}
		got := evaluate(t, d, txn.Caller{ID: caller, Name: caller, EndUser: true}, func(r *concerntest.Runner) {
			r.Put(&realm.Purse{Id: "r/1", Owner: "ann", Email: "ann@example.com"})
		}, func(tx txn.Tx) (any, error) {
			p, err := realm.Purses(tx).AsCaller().ReadByEmail("ann@example.com")
			return p.GetId(), err
		})
		if got != want {
			t.Errorf("%s gets %s, want %s", caller, got, want)
		}
	}
}

// A command with the name of the lookup would run with full rights in spite of AsCaller.
func TestCommandCannotPoseAsIndexRead(t *testing.T) {
	for _, name := range []string{indextree.CommandLookup, indextree.CommandScan} {
		d := realm.NewPurse(nil)
		d.Commands = append(d.Commands, rkcyimpl.Command{Name: name})
		if err := d.Validate(); err == nil || !strings.Contains(err.Error(), "not built in") {
			t.Errorf("a command named %s: got %v, want an error about its name", name, err)
		}
	}
}
