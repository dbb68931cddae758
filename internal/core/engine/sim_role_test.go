package engine

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/guarded"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file has a workload of end users who act in guilds while staff admit and expel them. Every transaction also appends
// its id to the guild's list, which thus shows their serial order. A user must be allowed exactly if it is a member at
// that point of the list.

const (
	roleFunctionName = "roles.Act"
	leader           = "leader"
)

// These are the actions of the workload. Staff perform the first two.
const (
	admit, expel = "admit", "expel"
	edit         = "edit"   // needs the ledger to find its tenant, and then the membership
	resign       = "resign" // needs the membership that it changes
)

var roleUsers = []string{"ann", "bob"}

// simRoles is the workload. Guild k has the ledger and the list with the kth key.
type simRoles struct {
	sim *sim
	// seen counts the kinds of outcomes, to show that the runs exercise them.
	seen map[string]int
}

// runRoles adds the Concerns of memberships and ledgers, and replaces the workload.
func (s *sim) runRoles() {
	s.roles, s.edge.sagas = &simRoles{sim: s, seen: map[string]int{}}, false
	var err error
	s.functions, err = txnfunc.NewSet(txn.NewFunction(roleFunctionName, act))
	s.must(err)
	rank, ledger := guarded.NewRank(nil), guarded.NewLedger(nil)
	rank.Visibility = &rkcyv1.Visibility{Tenant: "guild", WriteRoles: []string{leader}, Writable: []string{"title"}}
	ledger.Visibility = &rkcyv1.Visibility{Tenant: "realm", Writable: []string{"text"}}
	defs := []rkcyimpl.Concern{rank, ledger}
	for _, def := range defs {
		s.serve(datamodel.WithReferrers(def, defs))
	}
	for k := range s.edge.keys {
		guild := s.key(k)
		s.database.rows["ledger/"+guild] = &rkcyv1.Instance{Value: s.marshal(&guarded.Ledger{Id: guild, Realm: guild}), Version: 1}
		for _, user := range roleUsers {
			key := txn.JoinKey(user, guild)
			s.database.rows["rank/"+key] = &rkcyv1.Instance{Value: s.marshal(&guarded.Rank{Id: key}), Version: 1}
		}
	}
}

// invent sets the caller of a transaction, and returns its call. The request lists an action, a user and a guild.
func (w *simRoles) invent(x *simTxn) txn.Step {
	rng := w.sim.rng
	action := []string{admit, admit, expel, edit, edit, edit, resign}[rng.IntN(7)]
	user, guild := roleUsers[rng.IntN(len(roleUsers))], w.sim.key(rng.IntN(w.sim.edge.keys))
	if action != admit && action != expel {
		x.caller = txn.Caller{ID: "jwt:" + user, Name: user, Tenant: guild, EndUser: true} // the claim must not help
	}
	return txn.Invoke[*list](txn.Function{Name: roleFunctionName}, &list{Paths: []string{action, user, guild}}).Step
}

// act performs an action, and returns "allowed" or "refused".
func act(tx txn.Tx, in *list) (*list, error) {
	action, user, guild := in.GetPaths()[0], in.GetPaths()[1], in.GetPaths()[2]
	rank := &guarded.Rank{Id: txn.JoinKey(user, guild)}
	var err error
	switch action {
	case admit:
		rank.Title = leader
		_, err = txn.Call(tx, guarded.RankUpdate(rank, "title")).Get()
	case expel:
		_, err = txn.Call(tx, guarded.RankUpdate(rank, "title")).Get()
	case edit:
		_, err = txn.Call(tx, guarded.LedgerUpdate(&guarded.Ledger{Id: guild, Text: tx.ID().String()}, "text").AsCaller()).Get()
	case resign:
		_, err = txn.Call(tx, guarded.RankUpdate(rank, "title").AsCaller()).Get()
	}
	verdict := "allowed"
	if code := txn.CodeOf(err); code == errcode.NotFound || code == errcode.PermissionDenied {
		verdict = "refused"
	} else if err != nil {
		return nil, err
	}
	txn.Call(tx, rkcyimpl.NewStep("beta", guild, "Append", rkcyv1.Access_ACCESS_WRITE, &list{}, func() *list { return &list{} }))
	return &list{Paths: []string{verdict}}, nil
}

// check replays the list of each guild.
func (w *simRoles) check() error {
	s := w.sim
	unlisted := map[string]*simTxn{}
	for _, x := range s.edge.order {
		if x.response.GetError() == nil {
			unlisted[x.id.String()] = x
		}
	}
	var errs []error
	for k := range s.edge.keys {
		errs = append(errs, w.replay(s.key(k), unlisted))
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	if len(unlisted) > 0 {
		return fmt.Errorf("%d committed transactions are in no list", len(unlisted))
	}
	return nil
}

// replay checks the transactions of a guild in their serial order, and removes them from unlisted.
func (w *simRoles) replay(guild string, unlisted map[string]*simTxn) error {
	s := w.sim
	order, isMember, edits := &list{}, map[string]bool{}, uint64(0)
	s.unmarshal(s.database.rows["beta/"+guild].GetValue(), order)
	for _, id := range order.GetPaths() {
		x := unlisted[id]
		if x == nil {
			return fmt.Errorf("%s is in the list of %s twice, or has not committed", id, guild)
		}
		delete(unlisted, id)
		in, out := &list{}, &list{}
		s.unmarshal(x.payload, in)
		s.unmarshal(x.response.GetValue(), out)
		action, user, verdict := in.GetPaths()[0], in.GetPaths()[1], strings.Join(out.GetPaths(), "")
		allowed := !x.caller.EndUser || isMember[user]
		if allowed != (verdict == "allowed") {
			return fmt.Errorf("%s: %s by %s was %s, although its membership of %s was %v", id, action, user, verdict, guild, allowed)
		}
		w.seen[action+" "+verdict]++
		switch {
		case !allowed:
		case action == edit:
			edits++
		default:
			isMember[user] = action == admit
		}
	}
	if got := s.database.rows["ledger/"+guild].GetVersion() - 1; got != edits {
		return fmt.Errorf("the ledger of %s has had %d changes, want %d", guild, got, edits)
	}
	return nil
}

// A transaction either precedes the removal of its caller or sees it.
func TestSimulationMemberships(t *testing.T) {
	t.Parallel()
	first, last := uint64(1), uint64(max(*simSeeds/4, 12))
	if *simSeed != 0 {
		first, last = *simSeed, *simSeed
	}
	seen := map[string]int{}
	for seed := first; seed <= last; seed++ {
		s, err := runSeed(t, seed, func(s *sim) {
			s.verbose = *simSeed != 0
			s.runRoles()
			if seed%3 == 1 {
				s.move()
			}
		})
		if err != nil {
			t.Fatalf("run it again with -sim.seed=%d: %v", seed, err)
		}
		for kind, n := range s.roles.seen {
			seen[kind] += n
		}
	}
	t.Logf("%d seeds: %v", last-first+1, seen)
	for _, kind := range []string{"edit allowed", "edit refused", "resign allowed", "resign refused", "expel allowed"} {
		if seen[kind] == 0 && *simSeed == 0 {
			t.Errorf("the runs had no outcome of kind %q", kind)
		}
	}
}

// The simulation must fail if nothing keeps a membership from changing after it has been read.
func TestSimulationMembershipsFind(t *testing.T) {
	t.Parallel()
	for seed := uint64(1); seed <= 100; seed++ {
		_, err := runSeed(t, seed, func(s *sim) { s.runRoles(); s.disable(failpoint.Locks) })
		if err != nil && strings.Contains(err.Error(), "although its membership") {
			t.Logf("seed %d: %.300v", seed, err)
			return
		}
	}
	t.Error("the bug was not detected in 100 seeds")
}
