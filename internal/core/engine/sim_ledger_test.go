package engine

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file has a workload of sagas that move money between accounts and a payment provider. A credit cannot be
// undone, and some functions fail after one. Every transaction must nevertheless conserve money,
// whatever deadlines, cancellations, panics and outages it meets, unless it is visibly stuck.

const (
	ledgerSagaName     = "ledger.Saga"
	ledgerTransferName = "ledger.Transfer"
	// price is the amount of every debit and payment.
	price = 10
)

// ledgerKinds lists the sagas of the workload.
var ledgerKinds = []string{"split", "top up", "advance", "open", "close"}

// simLedger is the workload. An account is an item, whose count is its balance.
type simLedger struct {
	sim *sim
	// balances holds the committed balances, by "concern/key".
	balances map[string]int
	// moved holds the sum of the changes that each transaction has made to balances.
	moved map[txn.ID]int
	// buggy is the set of sagas that panic after their first credit, and unlucky the set of those whose payments get
	// no response. The operator fixes both.
	buggy, unlucky map[txn.ID]bool
	// seen counts the kinds of outcomes, to show that the runs exercise them.
	seen map[string]int
}

// runLedger replaces the Concerns and the workload.
func (s *sim) runLedger() {
	l := &simLedger{
		sim: s, balances: map[string]int{}, moved: map[txn.ID]int{}, buggy: map[txn.ID]bool{},
		unlucky: map[txn.ID]bool{}, seen: map[string]int{},
	}
	s.provider.respond = func(c concern.Call) error {
		if l.unlucky[c.TxnID()] && c.Undoes() == "" {
			return errors.New("the provider is down")
		}
		return nil
	}
	s.ledger, s.concerns, s.edge.sagas = l, nil, true
	s.env.steadiness = s.rng.IntN(4)
	var err error
	s.functions, err = txnfunc.NewSet(txn.NewSaga(ledgerSagaName, l.saga), txn.NewFunction(ledgerTransferName, ledgerTransfer))
	s.must(err)
	for _, c := range simConcerns {
		def := enginetest.ListDefinition(c)
		def.Commands = s.itemDefinitions()[0].Commands
		def.ValidateCreate = func(_ concern.Context, m proto.Message) error { // accounts open with nothing
			m.(*list).Paths = item{}.list().GetPaths()
			return nil
		}
		s.serve(def)
		for k := range s.edge.keys {
			account := item{key: s.key(k), count: 1000}
			l.balances[c+"/"+account.key] = account.count
			s.database.rows[c+"/"+account.key] = &rkcyv1.Instance{Value: s.marshal(account.list()), Version: 1}
		}
	}
}

// invent sets the options of a transaction, and returns its call. The request lists a kind and three accounts, of which
// the last may not exist.
func (l *simLedger) invent(x *simTxn) txn.Step {
	ed, rng := &l.sim.edge, l.sim.rng
	account := func() string { return simConcerns[rng.IntN(2)] + "/" + l.sim.key(rng.IntN(ed.keys)) }
	in := &list{Paths: []string{ledgerKinds[rng.IntN(len(ledgerKinds))], account(), account(), fmt.Sprint("beta/v", rng.IntN(4))}}
	if rng.IntN(3) == 0 {
		x.key, x.print = ed.newKey(), "a"
	}
	x.saga, l.buggy[x.id], l.unlucky[x.id] = rng.IntN(4) > 0, rng.IntN(10) == 0, rng.IntN(20) == 0
	if !x.saga {
		return txn.Invoke[*list](txn.Function{Name: ledgerTransferName}, in).Step
	}
	return txn.Invoke[*list](txn.Function{Name: ledgerSagaName, Saga: true}, in).Step
}

func accountStep(account, command string, amount int) txn.TypedStep[*list] {
	name, key, _ := strings.Cut(account, "/")
	return itemStep(name, command, item{key: key, count: amount})
}

func ledgerTransfer(tx txn.Tx, in *list) (*list, error) {
	txn.Call(tx, accountStep(in.GetPaths()[1], "Add", -1))
	return txn.Call(tx, accountStep(in.GetPaths()[3], "Add", 1)).Get()
}

func (l *simLedger) saga(s txn.Saga, in *list) (*list, error) {
	kind, from, to, volatile := in.GetPaths()[0], in.GetPaths()[1], in.GetPaths()[2], in.GetPaths()[3]
	call := func(step txn.TypedStep[*list]) (*list, error) { return txn.Call(s, step).Get() }
	debit := accountStep(from, "Subtract", price).CompensatedBy("Add")
	pay := rkcyimpl.AsExternal(accountStep(from, "Pay", 0).CompensatedBy("Refund"))
	credit := func(account string, amount int) (*list, error) {
		out, err := call(accountStep(account, "Add", amount).WithoutCompensation())
		if err == nil && l.buggy[s.ID()] {
			panic("a bug")
		}
		return out, err
	}
	reconsider := func() error {
		if err := s.Sleep(300 * time.Millisecond); err != nil || s.ID()[3]%2 == 0 {
			return err
		}
		return txn.Errorf(errcode.FailedPrecondition, "the saga fails on purpose")
	}
	switch kind {
	case "split":
		txn.Call(s, debit)
		if _, err := credit(to, price-1); err != nil {
			return nil, err
		}
		if out, err := credit(volatile, 1); txn.CodeOf(err) != errcode.NotFound || s.ID()[4]%2 == 0 {
			return out, err
		}
		return credit(from, 1)
	case "top up":
		if _, err := call(pay); err != nil { // try another card
			if _, err := call(pay); err != nil {
				return nil, err
			}
		}
		return credit(to, price)
	case "advance":
		if _, err := credit(to, price); err != nil {
			return nil, err
		}
		if out, err := call(pay); err == nil {
			return out, nil
		}
		return call(debit)
	case "open":
		txn.Call(s, accountStep(volatile, txn.CommandCreate, 0))
		txn.Call(s, debit)
		txn.Call(s, accountStep(volatile, "Add", price).CompensatedBy("Subtract"))
		return &list{}, reconsider()
	}
	closed, err := call(accountStep(volatile, txn.CommandDelete, 0))
	if err == nil {
		err = reconsider()
	}
	if err != nil {
		return nil, err
	}
	return credit(to, itemOf(closed).count)
}

// remember records a committed change.
func (l *simLedger) remember(at string, c *rkcyv1.Change) {
	id, balance := txn.ID(c.GetTxnId()), 0
	if c.GetAfter().GetVersion() > 0 {
		after := &list{}
		l.sim.unmarshal(c.GetAfter().GetValue(), after)
		balance = itemOf(after).count
	}
	l.moved[id] += balance - l.balances[at]
	l.balances[at] = balance
	l.sim.edge.txns[id].rememberChange(c)
}

// created returns the amount of money that each transaction has created.
func (l *simLedger) created() map[txn.ID]int {
	out := maps.Clone(l.moved)
	for _, p := range l.sim.provider.payments {
		if p.paid && !p.refunded {
			out[p.by] -= price
		}
	}
	return out
}

// checkConserved checks the idle platform before the operator has intervened, and then fixes the bugs. l may be nil.
func (l *simLedger) checkConserved() {
	if l == nil {
		return
	}
	stuck := map[txn.ID]bool{}
	for _, w := range l.sim.cluster.workers {
		for _, p := range w.engine.env.sorted {
			for t := range p.timers.All() {
				stuck[txn.ID(t.Visit.GetTxn().GetId())] = t.Stuck
			}
		}
	}
	created := l.created()
	for _, x := range l.sim.edge.order {
		switch {
		case stuck[x.id] && len(x.stuck) > 0:
			l.seen["stuck with "+errcode.Name(x.stuck[0].GetError().GetCode())]++
		case created[x.id] != 0:
			l.sim.fail("%v has created %d, and is not stuck: %v", x.id, created[x.id], x.response.GetError())
		}
	}
	clear(l.buggy)
	clear(l.unlucky)
}

// check verifies that money is conserved in the end, except by the sagas that the operator has abandoned.
func (l *simLedger) check() error {
	var errs []error
	created := l.created()
	for _, x := range l.sim.edge.order {
		failure := x.response.GetError()
		switch {
		case l.sim.edge.retried[x.id] > 2 && failure.GetDetails()[errdetail.Kept] != "":
			l.seen["abandoned"]++
		case created[x.id] != 0:
			errs = append(errs, fmt.Errorf("%v has created %d: %v", x.id, created[x.id], failure))
		case failure == nil && len(x.stuck) > 0:
			l.seen["resumed"]++
		case failure == nil && x.saga:
			l.seen["succeeded"]++
		case failure.GetDetails()[errdetail.Saga] == errdetail.SagaCompensated:
			l.seen["compensated"]++
		}
	}
	for at, want := range l.balances {
		row := item{}.list()
		if stored := l.sim.database.rows[at]; stored.GetVersion() > 0 {
			l.sim.unmarshal(stored.GetValue(), row)
		}
		if got := itemOf(row).count; got != want {
			errs = append(errs, fmt.Errorf("the database has a balance of %d for %s, want %d", got, at, want))
		}
	}
	return errors.Join(errs...)
}

func TestSimulationLedger(t *testing.T) {
	t.Parallel()
	first, last := uint64(1), uint64(max(*simSeeds/3, 20))
	if *simSeed != 0 {
		first, last = *simSeed, *simSeed
	}
	seen := map[string]int{}
	for seed := first; seed <= last; seed++ {
		s, err := runSeed(t, seed, func(s *sim) {
			s.verbose = *simSeed != 0
			s.runLedger()
			switch seed % 3 {
			case 1:
				s.move()
			case 2:
				s.longRun(true)
			}
		})
		if err != nil {
			t.Fatalf("run it again with -sim.seed=%d: %v", seed, err)
		}
		for kind, n := range s.ledger.seen {
			seen[kind] += n
		}
	}
	t.Logf("%d seeds: %v", last-first+1, seen)
	for _, kind := range []string{
		"succeeded", "compensated", "resumed", "abandoned",
		"stuck with CANCELLED", "stuck with INTERNAL", "stuck with UNAVAILABLE", "stuck with FAILED_PRECONDITION", "stuck with NOT_FOUND",
	} {
		if seen[kind] == 0 && *simSeed == 0 {
			t.Errorf("the runs had no outcome of kind %q", kind)
		}
	}
}
