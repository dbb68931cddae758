package workload

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// txnTimeout is the timeout of a transaction. The client waits a little longer, to receive the
// error for an expired transaction.
const txnTimeout = 3 * time.Second

// client runs one transaction at a time.
type client struct {
	id       int
	rng      *rand.Rand
	keys     *keys
	txns     *txnclient.Client
	recorder *isolation.Recorder
}

// run runs one transaction after another until ctx is done. The transactions use the context base
// instead of ctx, so that the last one is not cancelled.
func (c *client) run(ctx, base context.Context) error {
	for ctx.Err() == nil {
		steps, slots := c.choose()
		// Occasionally add a failing step, to abort a partly prepared transaction.
		var refuse *isolation.Object
		if c.rng.IntN(8) == 0 {
			o := c.keys.object(c.keys.pick(c.rng, concerns[c.rng.IntN(len(concerns))]))
			refuse = &o
		}
		if _, err := c.do(base, steps, refuse); err != nil {
			return err
		}
		for _, s := range slots {
			if err := c.keys.wrote(base, s); err != nil {
				return err
			}
		}
	}
	return nil
}

// choose returns the steps of a random transaction, and a slot for each instance that it writes. A
// slot holds one hot instance and counts its writes, so that the instance can be replaced after perKey
// writes.
func (c *client) choose() (steps []isolation.Step, slots []*slot) {
	read := func(concern string) {
		s := isolation.Step{Verb: isolation.ReadList, Object: c.keys.object(c.keys.pick(c.rng, concern))}
		if concern == register {
			s.Verb = isolation.ReadRegister
		}
		steps = append(steps, s)
	}
	write := func(concern string) {
		at := c.keys.pick(c.rng, concern)
		s := isolation.Step{Verb: isolation.Append, Object: c.keys.object(at), Value: c.keys.next()}
		if concern == register {
			s.Verb = isolation.Write
		}
		steps, slots = append(steps, s), append(slots, at)
	}
	any := func() string { return concerns[c.rng.IntN(len(concerns))] }
	switch c.rng.IntN(10) {
	case 0, 1: // a single read, which takes no lock
		read(any())
	case 2, 3: // several reads that must be consistent
		for range 2 + c.rng.IntN(3) {
			read(any())
		}
	case 4: // a single write, which takes no lock
		write(any())
	case 5: // a read-modify-write of a register
		write(register)
		steps = append([]isolation.Step{{Verb: isolation.ReadRegister, Object: steps[0].Object}}, steps...)
		read(any())
	default:
		for range 2 + c.rng.IntN(3) {
			if c.rng.IntN(2) == 0 {
				read(any())
			} else {
				write(any())
			}
		}
	}
	return steps, slots
}

// errMustFail reports that a transaction committed although one of its steps fails.
var errMustFail = errors.New("a transaction with a failing step was acknowledged")

// do runs and records a transaction. If refuse is not nil, it adds a failing step on that object.
// It returns an error only if the platform's response is invalid.
func (c *client) do(ctx context.Context, steps []isolation.Step, refuse *isolation.Object) (isolation.Outcome, error) {
	b := txn.New()
	handles := make([]*txn.Handle[*instance], len(steps))
	for i, s := range steps {
		handles[i] = txn.Add(b, step(s))
	}
	if refuse != nil {
		txn.Add(b, refusal(*refuse))
	}
	pending := c.recorder.Begin(c.id, steps...)
	result, err := c.txns.Run(ctx, b)
	if err != nil {
		o := outcome(err)
		pending.End(o)
		return o, nil
	}
	if refuse != nil {
		return isolation.OK, errMustFail
	}
	var found [][]int64
	for i, s := range steps {
		if s.Verb == isolation.Append || s.Verb == isolation.Write {
			continue
		}
		m, err := handles[i].Result(result)
		if err != nil {
			return isolation.OK, err
		}
		list, err := seen(m)
		if err != nil {
			return isolation.OK, err
		}
		found = append(found, list)
	}
	pending.End(isolation.OK, found...)
	return isolation.OK, nil
}

// refusals lists the error codes which show that a transaction had no effect, unless the error
// marks its outcome as unknown.
var refusals = []errcode.Code{
	errcode.Aborted, errcode.Unavailable, errcode.ResourceExhausted, errcode.DeadlineExceeded, errcode.NotFound, errcode.FailedPrecondition,
}

func outcome(err error) isolation.Outcome {
	e, ok := errors.AsType[*txn.Error](err)
	if !ok || e.Details[errdetail.Outcome] == errdetail.OutcomeUnknown || !slices.Contains(refusals, e.Code) {
		return isolation.Unknown
	}
	return isolation.Failed
}
