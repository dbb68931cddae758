package engine

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// configurePay changes the options of the command Pay of alpha.
func (x *table) configurePay(change func(*rkcyimpl.External)) {
	x.redefine("alpha", func(def *rkcyimpl.Concern) {
		payments := x.payments()
		change(payments[0].External)
		def.Commands = append(def.Commands, payments...)
	})
}

func TestBackoffOfExternalCall(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		backoff, max time.Duration
		want         []time.Duration
	}{
		"both":                    {2 * s, 5 * s, []time.Duration{2 * s, 4 * s, 5 * s, 5 * s}},
		"above the default limit": {40 * s, 0, []time.Duration{40 * s, 40 * s}},
		"below the default pause": {0, s / 10, []time.Duration{s / 10, s / 10}},
		"default":                 {0, 0, []time.Duration{s / 5, 2 * s / 5}},
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			x.configurePay(func(o *rkcyimpl.External) { o.Backoff, o.MaxBackoff = c.backoff, c.max })
			var pauses []time.Duration
			last := x.now
			x.provider.respond = func(concern.Call) error {
				pauses, last = append(pauses, x.now.Sub(last)), x.now
				return errors.New("no connection")
			}
			x.submitAs(request{saga: true}, "alpha/k0 Pay")
			x.rest()
			for _, pause := range c.want {
				x.advance(pause - time.Millisecond)
				x.advance(time.Millisecond)
			}
			if !slices.Equal(pauses[1:], c.want) {
				t.Errorf("the pauses were %v, want %v", pauses[1:], c.want)
			}
		})
	}
}

// A payment without a compensation fails with an unknown outcome, and is then rejected.
func TestRejectedRetryOfCallWithoutCompensation(t *testing.T) {
	for name, c := range map[string]struct {
		noEffect bool
		code     errcode.Code
		want     string
	}{
		"declined":                {true, errcode.FailedPrecondition, errdetail.SagaCompensated},
		"invalid":                 {true, errcode.InvalidArgument, errdetail.SagaCompensated},
		"left to an operator":     {false, errcode.FailedPrecondition, errdetail.SagaStuck},
		"credentials have lapsed": {true, errcode.Unauthenticated, errdetail.SagaStuck},
		"paid already":            {true, errcode.AlreadyExists, errdetail.SagaStuck},
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			x.configurePay(func(o *rkcyimpl.External) { o.RejectedRetryHasNoEffect = c.noEffect })
			x.provider.respond = func(call concern.Call) error {
				if call.Attempt() == 1 {
					return errors.New("500 Internal Server Error")
				}
				return txn.Errorf(c.code, "rejected")
			}
			s := x.submitAs(request{saga: true}, "beta/k0 Append", "alpha/k0 Pay noundo")
			x.restAll()
			wantSaga(t, s, c.code, c.want)
			if kept := x.paths("beta/k0", s) == 1; kept != (c.want == errdetail.SagaStuck) {
				t.Errorf("the first step is kept: %t", kept)
			}
		})
	}
}
