package engine

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The caller and the flag AsCaller reach every worker, with a takeover at any point. The caller owns the instances of
// alpha, and may only read those of beta, so losing either would let the last call succeed.
func TestCallerSurvivesTakeover(t *testing.T) {
	caller := txn.Caller{ID: "jwt:alice", Name: "alice", Tenant: "north", EndUser: true}
	calls := func(tx txn.Tx) (proto.Message, error) {
		if tx.Caller() != caller {
			return nil, txn.Errorf(errcode.Internal, "the caller is %+v", tx.Caller())
		}
		txn.Call(tx, parseLine(tx.ID(), "alpha/k0 Append").AsCaller())
		callLine(tx, "beta/k1 Append")
		return txn.Call(tx, parseLine(tx.ID(), "beta/k0 Append").AsCaller()).Get()
	}
	for name, submit := range map[string]func(*table) *simTxn{
		"function":        func(x *table) *simTxn { return x.submitFunc(request{}, calls) },
		"idempotency key": func(x *table) *simTxn { return x.submitFunc(request{key: "k"}, calls) },
		"saga":            func(x *table) *simTxn { return x.submitFunc(asSaga, calls) },
		"nested function after a sleep": func(x *table) *simTxn {
			nested := x.function(calls).WithoutCompensation()
			return x.submitFunc(asSaga, func(tx txn.Tx) (proto.Message, error) {
				callLine(tx, "alpha/k1 Append")
				if err := tx.(txn.Saga).Sleep(time.Second); err != nil {
					return nil, err
				}
				return txn.Call(tx, nested).Get()
			})
		},
	} {
		for at := range 8 {
			t.Run(fmt.Sprint(name, at), func(t *testing.T) {
				x := newTable(t)
				for concernName, level := range map[string]concern.Level{"alpha": concern.Full, "beta": concern.Shared} {
					x.redefine(concernName, func(d *rkcyimpl.Concern) {
						d.Visibility = &rkcyv1.Visibility{Custom: true}
						d.Level = func(txn.Caller, proto.Message) concern.Level { return level }
					})
				}
				s := submit(x)
				v := proto.CloneOf(x.lastVisit("alpha"))
				txnstate.SetCaller(v.GetTxn(), caller)
				hidden := x.hide("alpha")
				hidden[len(hidden)-1].Value = x.marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: v}})
				x.show(hidden)
				for turn := range 8 {
					if turn == at {
						x.takeOver("alpha")
						x.takeOver("beta")
					}
					x.work(simConcerns[turn%2])
					x.now = x.now.Add(300 * time.Millisecond)
				}
				x.advance(time.Second)
				x.restAll()
				wantCode(t, s, errcode.PermissionDenied)
				if got := s.response.GetSubmitter(); string(got) != string(txnstate.Submitter(caller)) {
					t.Errorf("the submitter is %x", got)
				}
				x.wantPaths(s, 0, "alpha/k0", "beta/k0", "beta/k1")
				x.wantFree()
			})
		}
	}
}

// Generated keys derive from the transaction's id. An end user who learns that id while the transaction is waiting can
// create the instance first, and the transaction must not overwrite it.
func TestPredictableKeyIsLookedUp(t *testing.T) {
	for _, saga := range []bool{false, true} {
		k := newRelationRig(t, false)
		var key string
		f := register(k.functions, saga, func(tx txn.Tx) (proto.Message, error) {
			if saga { // a subscriber of this instance gets the id
				if _, err := txn.Call(tx, create("child", "c1", "", "").WithoutCompensation()).Get(); err != nil {
					return nil, err
				}
			}
			key = tx.NewKey()
			return txn.Call(tx, create("parent", key, "", "").WithoutCompensation()).Get()
		})
		id := k.submitCall(f.Step)
		if saga {
			k.work("child", false)
		}
		next := k.holdBack("parent")
		if !saga { // its submitter gets the id
			r := &rkcyv1.ProcessRecord{}
			k.must(proto.Unmarshal(next.Value, r))
			txnstate.SetCaller(r.GetVisit().GetTxn(), txn.Caller{ID: "jwt:mallory", Name: "mallory", EndUser: true})
			next.Value = marshal(r)
		}
		k.run(0, create("parent", key, "anna", ""))
		k.persist()
		k.append(next)
		k.rest()
		k.ended(id, errcode.AlreadyExists)
		k.taken("anna=" + key)
	}
}

// The Concerns have no visibility rule, which release 0.2.0 took to mean that they need no protection.
func TestStoredWorkFinishesUnderItsRule(t *testing.T) {
	for name, c := range map[string]struct {
		guarded, restricted, refused bool
	}{
		"0.1.0": {},
		"0.2.0": {guarded: true},
		"today": {guarded: true, restricted: true, refused: true},
	} {
		t.Run(name, func(t *testing.T) {
			x, r := newTable(t), asEndUser("ann")
			r.saga, r.guarded, r.restricted = true, c.guarded, c.restricted
			s := x.submitFunc(r, func(tx txn.Tx) (proto.Message, error) {
				if err := tx.(txn.Saga).Sleep(time.Second); err != nil {
					return nil, err
				}
				callLine(tx, "alpha/k0 read")
				return callLine(tx, "beta/k0 Append").Get()
			})
			x.restAll()
			x.takeOver("alpha")
			x.advance(2 * time.Second)
			x.restAll()
			if s.response == nil || (s.response.GetError() != nil) != c.refused {
				t.Errorf("got %v, want a refusal: %t", s.response, c.refused)
			}
		})
	}
}
