package engine

import (
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/saga"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// simProvider models a payment service. It can decline a payment, lose the response or be
// unreachable. A payment can also arrive after its call has timed out, even after its refund.
type simProvider struct {
	payments map[string]*simPayment // by idempotency key
	late     []string               // keys of payments whose call timed out and that have yet to arrive
	// respond, if not nil, runs before each call and can make it fail.
	respond func(concern.Call) error
	calls   []concern.Call
}

type simPayment struct {
	by                       txn.ID
	step                     string
	declined, paid, refunded bool
}

// payments returns the commands that call the provider.
func (s *sim) payments() []rkcyimpl.Command {
	own := func(name string, call func(concern.Call, *list) error) rkcyimpl.Command {
		return rkcyimpl.Command{
			Name: name, NewPayload: enginetest.NewList, NewResult: enginetest.NewList,
			External: &rkcyimpl.External{Call: func(ctx concern.Call, instance, _ proto.Message) (proto.Message, error) {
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
	return []rkcyimpl.Command{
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
				return fmt.Errorf("the response was lost")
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

// payment returns the payment for an idempotency key, and fails if two steps share the key.
func (s *sim) payment(ctx concern.Call, key string) *simPayment {
	p := s.provider.payments[key]
	if p == nil {
		p = &simPayment{by: ctx.TxnID(), step: ctx.Concern() + "/" + ctx.Key(), declined: !s.table && s.rng.IntN(6) == 0}
		s.provider.payments[key] = p
	}
	if p.declined { // it had no effect, so if its saga was then cancelled, a retry of the request runs with the same keys
		p.by = ctx.TxnID()
	}
	if p.by != ctx.TxnID() || p.step != ctx.Concern()+"/"+ctx.Key() {
		s.fail("%v has the idempotency key %s of %v", ctx.TxnID(), key, p.by)
	}
	return p
}

func (p *simProvider) pay(key string) error {
	of := p.payments[key]
	if of.refunded && !of.paid {
		return txn.Errorf(errcode.FailedPrecondition, "the payment was refunded before it arrived")
	}
	of.paid = true
	return nil
}

// call runs a random subset of a worker's pending external calls, and passes the results to its
// engine. If calm is true, meaning that no faults are injected, it runs all of them.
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
		w.engine.executor.finishCall(r)
	}
	cl.recordAttempts(w.engine)
}

// forgetCalls injects a bug, if the test has enabled it: the engine assumes that no previous owner
// has made an external call.
func (cl *simCluster) forgetCalls(e *Engine) {
	for _, p := range e.env.sorted {
		for w := range p.timers.All() {
			w.Inherited = w.Inherited && !cl.sim.bugs.forgetful
		}
	}
}

// stray runs the calls of crashed workers and delivers late payments: all of them, or a random
// number.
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

// checkPayments verifies that each executed Pay step of a committed saga was charged exactly once,
// and that all other payments were refunded or never made.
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
			if step.Command == "Pay" && x.response.GetError() == nil && x.response.GetOriginalTxnId() == nil && !isSkipped(x.results()[i]) {
				want++
			}
		}
		if paid[x.id] != want {
			errs = append(errs, fmt.Errorf("%v paid %d times, want %d: %v", x.id, paid[x.id], want, x.response.GetError()))
		}
	}
	return errs
}

// undidPayment reports whether a saga has refunded a payment.
func (ch *simChecker) undidPayment(id txn.ID) bool {
	for _, p := range ch.sim.provider.payments {
		if p.by == id && p.refunded {
			return true
		}
	}
	return false
}

// requestsOf returns the external calls of a batch.
func requestsOf(b *Batch) (calls []*saga.Call) {
	for _, c := range b.calls {
		calls = append(calls, saga.CallOf(c))
	}
	return calls
}
