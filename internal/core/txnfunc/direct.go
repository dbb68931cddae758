package txnfunc

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// DirectHost is the Host of a direct run. It must not let a function end that has made a call with an invalid name or key.
type DirectHost interface {
	Host
	// CallPlain is like Call for a command whose only options are Trusted and NewKey. payload is the plain message that
	// s.Payload encodes. s comes from Scratch.PlainStep, so CallPlain has to fill in or replace its Result. A panic
	// ends the run as Interrupted.
	CallPlain(s *rkcyv1.Step, payload wire.Message) error
	// Result returns a new message with the result of a call, if that takes less time than decoding it, and otherwise nil.
	Result(s *rkcyv1.Step) proto.Message
}

// Bound is a transaction function that is ready for direct runs.
type Bound struct {
	function *txn.Function
	requests codec.Type
}

// Bind returns the transaction function with the given name, or nil if there is none.
func (s Set) Bind(name string) *Bound {
	f := s.Find(name)
	if f == nil || f.Saga {
		return nil
	}
	return &Bound{function: f, requests: codec.TypeOf(f.NewInput)}
}

var (
	txType   = wire.NewType()
	noReplay = &replay{}
)

// Run is like Set.Run for a visit without steps, whose transaction calls b. The calls and the result are in scratch.
func (b *Bound) Run(v *rkcyv1.Visit, host DirectHost, scratch *txnstate.Scratch, out *Outcome) {
	t := wire.New[tx](scratch.Heap(), txType)
	t.visit, t.txn, t.call = v, v.Txn, v.Txn.Call
	t.host, t.direct, t.scratch, t.replay = host, host, scratch, noReplay
	t.nowMs, t.tracker = txnstate.EffectiveTimeMs(v), txnstate.TrackerOf(v)
	if t.call.Precondition == nil { // otherwise each call has to be checked for whether it takes that
		t.plainUntil = txnlimit.MaxSteps
	}
	t.invoke(b.function, &b.requests, out)
}
