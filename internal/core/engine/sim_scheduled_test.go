package engine

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file has a workload that schedules, replaces and cancels calls. Each call has a unique token. Every item of alpha
// mirrors one name of a call: the transaction that changes the call writes its token to the item's name, and a call that
// runs writes its token to the item's group, without looking. The changes of the item thus show whether a call ran
// while it had the name, and every cut can be compared with its pending transactions.

const (
	planName = "scheduled.Plan"
	fireName = "scheduled.Fire"
	noteName = "scheduled.Note"
	idleName = "scheduled.Idle"
	dropName = "scheduled.Drop"
)

// simScheduled is the workload.
type simScheduled struct {
	sim *sim
	// current maps the key of each item to the token of its call.
	current map[string]string
	// planned and noted map tokens to the cut numbers in which they were committed, and in which their sagas ran.
	planned, noted map[string]uint64
	// holders lists the Pending records of all calls, and cancelled is the set of tokens that an operator has cancelled.
	holders   []*rkcyv1.Pending
	cancelled map[string]bool
	// waiting lists the calls that have not ended, in the order of their commits.
	waiting []*rkcyv1.Transaction
	// called maps the id of every call to its name.
	called map[txn.ID]simCallName
	// hooks maps tokens to the idempotency keys of their best-effort calls, and answered is the set of those calls that have
	// got a definite response.
	hooks    map[string]string
	answered map[string]bool
	// drops is the set of the sagas that delete an item and are undone, and restored that of the tokens which they have restored.
	drops    map[txn.ID]bool
	restored map[string]bool
	// seen counts the kinds of events, to show that the runs exercise them.
	seen map[string]int
}

type simCallName struct{ concern, key, name string }

// runScheduled replaces the Concerns and the workload.
func (s *sim) runScheduled() {
	s.scheduled = &simScheduled{
		sim: s, current: map[string]string{}, planned: map[string]uint64{}, noted: map[string]uint64{},
		cancelled: map[string]bool{}, called: map[txn.ID]simCallName{}, seen: map[string]int{},
		hooks: map[string]string{}, answered: map[string]bool{}, drops: map[txn.ID]bool{}, restored: map[string]bool{},
	}
	s.concerns, s.edge.keys, s.env.steadiness = nil, 2*s.edge.keys, s.rng.IntN(4)
	// Most runs evict nearly every call that the database has, because it is too distant or because memory is full.
	s.database.callWindowMs = [...]int64{1, 100, 600, 0}[s.rng.IntN(4)]
	s.database.callBytes = [...]int64{1500, 6000, 0}[s.rng.IntN(3)]
	var err error
	s.functions, err = txnfunc.NewSet(txn.NewFunction(planName, planCall), txn.NewFunction(fireName, fireCall),
		txn.NewSaga(dropName, dropItem), txn.NewSaga(noteName, noteCall),
		txn.NewFunction(idleName, func(_ txn.Tx, in *list) (*list, error) { return in, nil }))
	s.must(err)
	for _, c := range simConcerns {
		def := enginetest.ListDefinition(c)
		def.Commands = append(s.itemDefinitions()[0].Commands, notifyCommand(10*365*24*time.Hour, s.scheduled.receive))
		s.serve(def)
		for k := range s.edge.keys {
			s.database.rows[c+"/"+s.key(k)] = &rkcyv1.Instance{Value: s.marshal(item{key: s.key(k)}.list()), Version: 1}
		}
	}
}

// invent returns the call of a transaction, whose request has a key and a token.
func (w *simScheduled) invent(x *simTxn) txn.Step {
	in := item{key: w.sim.key(w.sim.rng.IntN(w.sim.edge.keys)), group: x.id.String()}
	if scopeOf(in.key) == "alpha" && draw(in.group, "drop", 5) == 0 {
		x.saga, w.drops[x.id] = true, true
		return txn.Invoke[*list](txn.Function{Name: dropName, Saga: true}, in.list()).Step
	}
	return txn.Invoke[*list](txn.Function{Name: planName}, in.list()).Step
}

// draw returns a number below n that depends only on its arguments.
func draw(text, purpose string, n uint32) uint32 {
	return crc32.ChecksumIEEE([]byte(purpose+text)) >> 8 % n
}

func isCommandToken(token string) bool { return draw(token, "command", 4) == 0 }
func isFailingToken(token string) bool { return draw(token, "fail", 5) == 0 && !isCommandToken(token) }
func isSagaToken(token string) bool    { return draw(token, "saga", 4) == 0 }
func isHookToken(token string) bool    { return draw(token, "hook", 3) == 0 }

// receive is the destination of the best-effort calls. It fails up to two attempts, and then accepts or rejects the call.
func (w *simScheduled) receive(call concern.Call, in *list) error {
	token := itemOf(in).group
	if key, again := w.hooks[token]; again && key != call.IdempotencyKey() {
		w.sim.fail("the best-effort call of %s has the keys %s and %s", token, key, call.IdempotencyKey())
	}
	w.hooks[token] = call.IdempotencyKey()
	if call.Attempt() <= int(draw(token, "failures", 3)) {
		w.seen["retried hook"]++
		return errors.New("no connection")
	}
	w.answered[token] = true
	if draw(token, "gone", 4) == 0 {
		return txn.Errorf(errcode.NotFound, "gone")
	}
	return nil
}

// scopeOf returns the Concern of the instance that names an item's call. In beta, that instance does not change.
func scopeOf(key string) string { return simConcerns[draw(key, "scope", 2)] }

// scheduleToken schedules the call with a token.
func scheduleToken(tx txn.Tx, key, token string) {
	call := txn.Invoke[*list](txn.Function{Name: fireName}, item{key: key, group: token}.list())
	if isCommandToken(token) {
		call = itemStep("alpha", "Set", item{key: key, group: token})
	}
	delay := time.Duration(draw(token, "delay", 8)) * 50 * time.Millisecond
	if draw(token, "distant", 2) == 0 { // the database gets it in time
		delay *= 10
	}
	txn.Call(tx, txn.ScheduleCall(scopeOf(key), key, "call", call.At(tx.Now().Add(delay))))
	if draw(token, "idle", 2) == 0 { // it needs no other instance, so it would overtake the call if it could
		idle := txn.Invoke[*list](txn.Function{Name: idleName}, item{key: key, group: token + "/idle"}.list())
		later := time.Duration(draw(token, "later", 3)) * time.Millisecond
		txn.Call(tx, txn.ScheduleCall(scopeOf(key), key, "", idle.At(tx.Now().Add(delay+later))))
	}
	if draw(token, "plain", 2) == 0 { // nothing replaces it, and it often has the same time as other calls of the instance
		idle := txn.Invoke[*list](txn.Function{Name: idleName}, item{key: key, group: token + "/plain"}.list())
		txn.Call(tx, txn.ScheduleCall(scopeOf(key), key, "", idle.At(tx.Now().Add(delay).Truncate(time.Second).Add(time.Second))))
	}
	if isHookToken(token) {
		txn.Call(tx, txn.ScheduleCall(scopeOf(key), key, "", notifyStep("beta", key, item{key: key, group: token}.list())))
	}
	if isSagaToken(token) {
		note := txn.Invoke[*list](txn.Function{Name: noteName, Saga: true}, item{key: key, group: token}.list())
		txn.Call(tx, txn.ScheduleCall("beta", key, "", note))
	}
}

func planCall(tx txn.Tx, in *list) (*list, error) {
	key, token := itemOf(in).key, itemOf(in).group
	if scopeOf(key) == "alpha" && draw(token, "delete", 3) == 0 { // the call must not reach the new item
		txn.Call(tx, itemStep("alpha", txn.CommandDelete, item{key: key}))
		return txn.Call(tx, itemStep("alpha", txn.CommandCreate, item{key: key})).Get()
	}
	if draw(token, "cancel", 4) == 0 {
		txn.Call(tx, txn.CancelCall(scopeOf(key), key, "call"))
		return txn.Call(tx, itemStep("alpha", "Set", item{key: key})).Get()
	}
	scheduleToken(tx, key, token)
	out, err := txn.Call(tx, itemStep("alpha", "Set", item{key: key, name: token})).Get()
	if err == nil && draw(token, "abort", 8) == 0 {
		err = txn.Errorf(errcode.FailedPrecondition, "the transaction fails on purpose")
	}
	return out, err
}

func fireCall(tx txn.Tx, in *list) (*list, error) {
	fired := itemOf(in)
	if draw(fired.group, "again", 4) == 0 {
		fired.name = fired.group + "+"
		scheduleToken(tx, fired.key, fired.name)
	}
	out, err := txn.Call(tx, itemStep("alpha", "Set", fired)).Get()
	if err != nil || !isFailingToken(fired.group) {
		return out, err
	}
	if draw(fired.group, "panic", 2) == 0 {
		panic("a bug")
	}
	return nil, txn.Errorf(errcode.FailedPrecondition, "the call fails on purpose")
}

// dropItem deletes an item, and then fails. The item comes back with its token, and so must the call.
func dropItem(s txn.Saga, in *list) (*list, error) {
	if _, err := txn.Call(s, itemStep("alpha", txn.CommandDelete, item{key: itemOf(in).key})).Get(); err != nil {
		return nil, err
	}
	if err := s.Sleep(time.Duration(draw(itemOf(in).group, "sleep", 3)) * 100 * time.Millisecond); err != nil {
		return nil, err
	}
	return nil, txn.Errorf(errcode.FailedPrecondition, "the saga fails on purpose")
}

func noteCall(s txn.Saga, in *list) (*list, error) {
	if err := s.Sleep(time.Duration(draw(itemOf(in).group, "sleep", 2)) * time.Second); err != nil {
		return nil, err
	}
	return txn.Call(s, itemStep("beta", "Set", itemOf(in)).WithoutCompensation()).Get()
}

// callOf returns the key and the token of a scheduled call. isNote is true if it is a saga.
func (w *simScheduled) callOf(t *rkcyv1.Transaction) (key, token string, isNote bool) {
	in, call := &list{}, t.GetCall()
	if d := txnstate.DeliveryOf(t); d != nil {
		call = d.GetCall()
	}
	w.sim.unmarshal(call.GetPayload(), in)
	return itemOf(in).key, itemOf(in).group, t.GetCall().GetFunction() == noteName
}

// itemIn decodes an instance. One that does not exist has no tokens.
func (w *simScheduled) itemIn(instance *rkcyv1.Instance) item {
	if instance.GetVersion() == 0 {
		return item{}
	}
	l := &list{}
	w.sim.unmarshal(instance.GetValue(), l)
	return itemOf(l)
}

// remember checks and records a committed change.
func (w *simScheduled) remember(concern string, c *rkcyv1.Change) {
	w.checkOrder(concern, c)
	if t := c.GetPending().GetNext().GetVisit().GetTxn(); t.GetScheduled() != nil && !t.GetScheduled().GetSaga() {
		w.holders = append(w.holders, c.GetPending())
	}
	if t := c.GetPending().GetNext().GetVisit().GetTxn(); txnstate.DeliveryOf(t) != nil && t.GetRecipient().GetVersion() == 0 {
		w.sim.fail("the best-effort call %v has lost its recipient", t)
	}
	if c.GetKey() == "" {
		return
	}
	after := w.itemIn(c.GetAfter())
	fired, next := after.group, after.name
	if w.drops[txn.ID(c.GetTxnId())] {
		w.current[c.GetKey()], w.restored[next] = next, true
		if next != "" {
			w.seen["restored"]++
		}
		return
	}
	switch _, repeated := w.noted[fired]; {
	case concern == "beta" && repeated:
		w.sim.fail("the saga of %s has run twice", fired)
	case concern == "beta":
		w.noted[fired] = c.GetCutNumber()
		w.seen["saga"]++
		return
	case fired != "" && fired != w.current[c.GetKey()]:
		w.sim.fail("the call %s has run, although its name belongs to %q", fired, w.current[c.GetKey()])
	case fired != "":
		w.seen["ran"]++
	case w.current[c.GetKey()] != "" && c.GetOrigin() == rkcyv1.Origin_ORIGIN_REPLACED:
		w.seen["deleted"]++
	case w.current[c.GetKey()] != "":
		w.seen["cancelled or replaced"]++
	}
	w.current[c.GetKey()] = next
	if next != "" {
		w.planned[next] = c.GetCutNumber()
	}
	if x := w.sim.edge.txns[txn.ID(c.GetTxnId())]; x != nil {
		x.rememberChange(c)
	}
}

// checkOrder fails if c is the claim of a call that has ended, or has overtaken another call of its instance. A call that was
// scheduled later may have come after the start, so it is not compared.
func (w *simScheduled) checkOrder(concern string, c *rkcyv1.Change) {
	pending := c.GetPending()
	if pending.GetName() == "" {
		return
	}
	if t := pending.GetNext().GetVisit().GetTxn(); t != nil {
		defer func() { w.waiting = append(w.waiting, t) }()
	}
	at := slices.IndexFunc(w.waiting, func(t *rkcyv1.Transaction) bool {
		s := t.GetScheduled()
		return s.GetConcern() == concern && s.GetKey() == pending.GetKey() && s.GetName() == pending.GetName()
	})
	isWaiting := at >= 0 && bytes.Equal(w.waiting[at].GetId(), c.GetTxnId())
	name := simCallName{concern, pending.GetKey(), pending.GetName()}
	if id, _ := txnstate.IDFromBytes(c.GetTxnId()); w.called[id] == name && !isWaiting {
		w.sim.fail("the call %v has run after it had ended", id)
	}
	if t := pending.GetNext().GetVisit().GetTxn(); t != nil {
		w.called[txn.ID(t.GetId())] = name
	}
	if at < 0 {
		return
	}
	ended := w.waiting[at]
	w.waiting = slices.Delete(w.waiting, at, at+1)
	_, token, _ := w.callOf(ended)
	if claimed := bytes.Equal(c.GetTxnId(), ended.GetId()); !claimed || w.cancelled[token] {
		return
	}
	for i, other := range w.waiting {
		switch {
		case !txnstate.SameInstance(txnstate.Claim(other.GetScheduled()), txnstate.Claim(ended.GetScheduled())):
		case i < at && other.GetNotBeforeMs() <= ended.GetNotBeforeMs():
			w.sim.fail("the call %s has overtaken %v", token, other)
		case other.GetNotBeforeMs() <= w.sim.now.UnixMilli():
			w.seen["ahead of a due call"]++
		}
	}
}

// countLoad counts a query for stored calls. w may be nil.
func (w *simScheduled) countLoad(load *Load) {
	switch l := load.calls; {
	case w != nil && load.listing:
		w.seen["listing"]++
	case w == nil, l == nil, len(l.calls) == 0:
	case l.query.KeysOnly:
		w.seen["filter"]++
	case l.query.ID != txn.ID{}:
		w.seen["loaded by id"]++
	case len(l.parts) > 1:
		w.seen["shared page"]++
	default:
		w.seen["page"]++
	}
}

// cancelByID cancels a recent call, as an operator would.
func (w *simScheduled) cancelByID() {
	if len(w.holders) == 0 {
		return
	}
	h := w.holders[max(0, len(w.holders)-1-w.sim.rng.IntN(3)*w.sim.rng.IntN(8))]
	_, token, _ := w.callOf(h.GetNext().GetVisit().GetTxn())
	w.cancelled[token] = true
	w.sim.edge.broadcast(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Cancel{
		Cancel: &rkcyv1.Cancel{TxnId: h.GetTxnId(), ExpiresMs: w.sim.now.Add(4 * time.Second).UnixMilli()},
	}})
}

// checkCut fails unless a recovery from the database would make exactly the calls that its rows expect. w may be nil.
func (w *simScheduled) checkCut(cut uint64) {
	if w == nil {
		return
	}
	calls, notes, hooks := map[string]string{}, map[string]int{}, map[string]bool{}
	pending := w.sim.database.calls.All()
	for _, next := range w.sim.database.pending {
		pending = append(pending, next.GetVisit().GetTxn())
	}
	for _, t := range pending {
		switch key, token, isNote := w.callOf(t); {
		case t.GetCall().GetFunction() == planName, t.GetCall().GetFunction() == idleName,
			t.GetCall().GetFunction() == dropName:
		case t.GetCall().GetFunction() == txnstate.DeliveryFunction:
			hooks[token] = true
		case isNote:
			notes[token]++
		case calls[key] != "":
			w.sim.fail("the database at cut number %d has two calls for %s", cut, key)
		default:
			calls[key] = token
			w.seen["in a cut"]++
		}
	}
	for k := range w.sim.edge.keys {
		key := w.sim.key(k)
		want := w.itemIn(w.sim.database.rows["alpha/"+key]).name
		if mayBeGone := isFailingToken(want) || w.cancelled[want]; calls[key] != want && (calls[key] != "" || !mayBeGone) {
			w.sim.fail("the database at cut number %d has the call %q for %s, want %q", cut, calls[key], key, want)
		}
	}
	for token, planned := range w.planned {
		if isHookToken(token) && planned < cut && !w.answered[token] && !hooks[token] {
			w.sim.fail("the database at cut number %d would never make the best-effort call of %s", cut, token)
		}
		want := 0
		if noted, ran := w.noted[token]; isSagaToken(token) && planned < cut && (!ran || noted >= cut) {
			want = 1
		}
		if notes[token] != want {
			w.sim.fail("the database at cut number %d would run the saga of %s %d times, want %d", cut, token, notes[token], want)
		}
	}
}

// check verifies that every call that has kept its name has run, or has exactly one dead letter.
func (w *simScheduled) check() error {
	var errs []error
	letters := map[string]int{}
	for _, c := range w.sim.concerns {
		seen := map[string]bool{} // a dead letter is sent again after a takeover
		for _, r := range w.sim.brokers.read(logrecord.TopicPartition{Topic: "error." + c}, 0) {
			q, sent := &rkcyv1.DeadLetter{}, string(r.Value)
			w.sim.unmarshal(r.Value, q)
			if seen[sent] {
				continue
			}
			_, token, _ := w.callOf(q.GetTxn())
			seen[sent] = true
			letters[token]++
			w.seen["dead letter"]++
			repeated := letters[token] > 1 && !w.restored[token] // a call can panic, lose its name, and be restored
			if !isFailingToken(token) || repeated || q.GetTxn().GetScheduled() != nil ||
				!strings.Contains(q.GetReason(), `"call"`) {
				errs = append(errs, fmt.Errorf("unexpected dead letter for %s: %v", token, q))
			}
		}
	}
	for _, t := range w.waiting {
		errs = append(errs, fmt.Errorf("the call %v has never ended", t))
	}
	for _, token := range w.current {
		if token != "" && letters[token] == 0 && !w.cancelled[token] {
			errs = append(errs, fmt.Errorf("the call %s has neither run nor failed", token))
		}
	}
	for token := range w.planned {
		if _, ran := w.noted[token]; ran != isSagaToken(token) {
			errs = append(errs, fmt.Errorf("the saga of %s has run: %v", token, ran))
		}
		if w.answered[token] != isHookToken(token) {
			errs = append(errs, fmt.Errorf("the best-effort call of %s has got a response: %v", token, w.answered[token]))
		}
	}
	keys := map[string]bool{}
	for token, key := range w.hooks {
		if _, ok := w.planned[token]; !ok || keys[key] {
			errs = append(errs, fmt.Errorf("the best-effort call of %s belongs to no commit, or shares the key %s", token, key))
		}
		keys[key] = true
	}
	for token := range w.noted {
		if _, ok := w.planned[token]; !ok {
			errs = append(errs, fmt.Errorf("the saga of %s has run, although its transaction has aborted", token))
		}
	}
	return errors.Join(errs...)
}

func TestSimulationScheduledCalls(t *testing.T) {
	t.Parallel()
	first, last := uint64(1), uint64(max(*simSeeds/3, 20))
	if *simSeed != 0 {
		first, last = *simSeed, *simSeed
	}
	seen := map[string]int{}
	missing := []string{
		"ran", "cancelled or replaced", "saga", "dead letter", "in a cut", "ahead of a due call",
		"page", "shared page", "filter", "loaded by id", "retried hook", "deleted", "restored", "listing",
	}
	if *simSeed != 0 {
		missing = nil
	}
	// Some events are rare, and any change to the simulation moves them to other seeds. Go on until each has occurred.
	const maxExtraSeeds = 200
	seed := first
	for ; seed <= last || len(missing) > 0 && seed <= last+maxExtraSeeds; seed++ {
		s, err := runSeed(t, seed, func(s *sim) {
			s.verbose = *simSeed != 0
			s.runScheduled()
			switch seed % 4 {
			case 1:
				s.move()
			case 2:
				s.longRun(true)
			case 3:
				s.cluster.standbys.on = true
			}
		})
		if err != nil {
			t.Fatalf("run it again with -sim.seed=%d: %v", seed, err)
		}
		for kind, n := range s.scheduled.seen {
			seen[kind] += n
		}
		missing = slices.DeleteFunc(missing, func(kind string) bool { return seen[kind] > 0 })
	}
	t.Logf("%d seeds: %v", seed-first, seen)
	if len(missing) > 0 {
		t.Errorf("the runs had no events of the kinds %q", missing)
	}
}
