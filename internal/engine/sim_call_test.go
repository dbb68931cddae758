package engine

import (
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// simProvider takes payments. It answers no, late, twice or not at all, and a payment may arrive when
// nobody waits for it any more, even after it was refunded.
type simProvider struct {
	payments map[string]*simPayment // by idempotency key
	late     []string               // keys of payments on their way
	// answer, where set, says how a call ends, in the order of the calls.
	respond func(concern.Call) error
	calls   []concern.Call
}

type simPayment struct {
	by                       txn.ID
	step                     string
	declined, paid, refunded bool
}

// payments are the commands that call the provider.
func (s *sim) payments() []concern.Command {
	own := func(name string, call func(concern.Call, *list) error) concern.Command {
		return concern.Command{
			Name: name, NewPayload: enginetest.NewList, NewResult: enginetest.NewList,
			External: &concern.External{Call: func(ctx concern.Call, instance, _ proto.Message) (proto.Message, error) {
				instance.(*list).Paths = nil // must have no effect
				s.provider.calls = append(s.provider.calls, ctx)
				if s.provider.respond != nil {
					if err := s.provider.respond(ctx); err != nil {
						return nil, err
					}
				}
				return &list{Paths: []string{ctx.IdempotencyKey()}}, call(ctx, instance.(*list))
			}},
		}
	}
	return []concern.Command{
		own("Pay", func(ctx concern.Call, _ *list) error {
			p := s.payment(ctx, ctx.IdempotencyKey())
			switch {
			case s.table:
				return s.provider.pay(ctx.IdempotencyKey())
			case s.rng.IntN(6) == 0:
				return txn.Errorf(errcode.Unavailable, "no connection")
			case s.rng.IntN(8) == 0:
				s.provider.late = append(s.provider.late, ctx.IdempotencyKey())
				return fmt.Errorf("time-out")
			case p.declined:
				return txn.Errorf(errcode.FailedPrecondition, "declined")
			}
			err := s.provider.pay(ctx.IdempotencyKey())
			if s.rng.IntN(6) == 0 {
				return fmt.Errorf("the answer is lost")
			}
			return err
		}),
		own("Refund", func(ctx concern.Call, _ *list) error {
			if !s.table && s.rng.IntN(4) == 0 {
				return txn.Errorf(errcode.Unavailable, "no connection")
			}
			s.payment(ctx, ctx.Undoes()).refunded = true
			return nil
		}),
	}
}

// payment returns what is known of a key. A step has one, and no other step has the same.
func (s *sim) payment(ctx concern.Call, key string) *simPayment {
	p := s.provider.payments[key]
	if p == nil {
		p = &simPayment{by: ctx.TxnID(), step: ctx.Concern() + "/" + ctx.Key(), declined: !s.table && s.rng.IntN(6) == 0}
		s.provider.payments[key] = p
	}
	if p.by != ctx.TxnID() || p.step != ctx.Concern()+"/"+ctx.Key() {
		s.fail("%v has the idempotency key %s of %v", ctx.TxnID(), key, p.by)
	}
	return p
}

func (p *simProvider) pay(key string) error {
	of := p.payments[key]
	if of.refunded && !of.paid {
		return txn.Errorf(errcode.FailedPrecondition, "was refunded before it came")
	}
	of.paid = true
	return nil
}

// call lets some of the calls of a worker end, and gives the engine what became of them.
func (cl *simCluster) call(w *simWorker, calm bool) {
	for i := 0; i < len(w.calls); {
		if !calm && cl.sim.rng.IntN(2) == 0 {
			i++
			continue
		}
		c := w.calls[i]
		w.calls = slices.Delete(w.calls, i, i+1)
		r := c.Run(cl.sim.t.Context(), c.Command.External.Timeout)
		cl.sim.say("call %s: %v", c.Context.IdempotencyKey(), r.Err)
		cl.sim.killInCall(c)
		w.engine.executor.calls.finish(r)
	}
}

// forgetCalls makes an engine believe that no former owner has called anybody, where a test wants that.
func (cl *simCluster) forgetCalls(e *Engine) {
	for _, p := range e.env.sorted {
		for w := range p.timers.All() {
			w.Inherited = w.Inherited && !cl.sim.bugs.forgetful
		}
	}
}

// stray lets calls go on whose worker is gone, and payments arrive that were on their way.
func (cl *simCluster) stray(all bool) {
	for len(cl.strays) > 0 && (all || cl.sim.rng.IntN(3) == 0) {
		cl.strays[0].Run(cl.sim.t.Context(), cl.strays[0].Command.External.Timeout)
		cl.strays = cl.strays[1:]
	}
	for len(cl.sim.provider.late) > 0 && (all || cl.sim.rng.IntN(3) == 0) {
		_ = cl.sim.provider.pay(cl.sim.provider.late[0])
		cl.sim.provider.late = cl.sim.provider.late[1:]
	}
}

// checkPayments verifies that who has what he paid for has paid, once, and nobody else has.
func (ch *simChecker) checkPayments() (errs []error) {
	paid := map[txn.ID]int{}
	for _, key := range slices.Sorted(maps.Keys(ch.sim.provider.payments)) {
		if p := ch.sim.provider.payments[key]; p.paid && !p.refunded {
			paid[p.by]++
		}
	}
	for _, x := range ch.sim.edge.order {
		want := 0
		for i, step := range x.steps {
			if step.Command == "Pay" && x.response.GetError() == nil && x.response.GetOriginalTxnId() == nil && !x.response.GetResults()[i].GetSkipped() {
				want++
			}
		}
		if paid[x.id] != want {
			errs = append(errs, fmt.Errorf("%v has paid %d times, not %d: %v", x.id, paid[x.id], want, x.response.GetError()))
		}
	}
	return errs
}

// undidPayment reports whether a saga went back over a payment.
func (ch *simChecker) undidPayment(id txn.ID) bool {
	for _, p := range ch.sim.provider.payments {
		if p.by == id && p.refunded {
			return true
		}
	}
	return false
}
