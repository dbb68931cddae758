package workload

import (
	"context"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// txnTimeout is the timeout of a transaction. The client waits a little longer, to receive the
// error for an expired transaction.
const txnTimeout = 3 * time.Second

// Mix selects the transactions of a run.
type Mix int

const (
	// Mixed runs fixed lists of steps and random programs in equal parts.
	Mixed Mix = iota
	// Lists runs single commands and fixed lists of steps.
	Lists
	// Programs runs random programs, which compute keys from earlier results, branch, upgrade their
	// locks, and handle errors.
	Programs
	// Ranges runs only programs that read a list of a secondary index, and append to it.
	Ranges
	// HotRegister runs only programs that read the same register, then a list, and then write the register. Their
	// timeout is a minute, so that a slow machine does not make them fail.
	HotRegister
)

// client runs one transaction at a time.
type client struct {
	id       int
	mix      Mix
	rng      *rand.Rand
	keys     *keys
	txns     *txnsubmit.Client
	recorder *isolation.Recorder
}

// run runs one transaction after another until ctx is done. The transactions use the context base
// instead of ctx, so that the last one is not cancelled.
func (c *client) run(ctx, base context.Context) error {
	for ctx.Err() == nil {
		var err error
		switch {
		case c.mix == HotRegister:
			err = c.updateHotRegister(base)
		case c.mix == Ranges:
			list := []isolation.Object{c.keys.object(&c.keys.ranged)}
			err = c.runProgram(base, program{Instructions: []instruction{{Candidates: list}, {Value: c.keys.next()}}})
		case c.mix == Programs, c.mix == Mixed && c.rng.IntN(2) == 0:
			err = c.runProgram(base, c.chooseProgram())
		default:
			err = c.runList(base)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *client) runList(ctx context.Context) error {
	steps := c.choose()
	// Occasionally add a failing step, to abort a partly prepared transaction.
	var refuse *isolation.Object
	if c.rng.IntN(8) == 0 {
		refuse = new(c.pick(concerns[c.rng.IntN(len(concerns))]))
	}
	if err := c.do(ctx, steps, refuse); err != nil {
		return err
	}
	return c.countWrites(ctx, steps)
}

func (c *client) runProgram(ctx context.Context, p program) error {
	steps, err := c.interpret(ctx, p)
	if err != nil {
		return err
	}
	return c.countWrites(ctx, steps)
}

func (c *client) updateHotRegister(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	hot := []isolation.Object{c.keys.object(c.keys.spots[register][0])}
	_, err := c.interpret(ctx, program{Instructions: []instruction{
		{Candidates: hot}, {Candidates: c.candidates(listA, 2)}, {Candidates: c.candidates(listB, 2)},
		{Candidates: hot, Value: c.keys.next()},
	}})
	return err
}

func (c *client) countWrites(ctx context.Context, steps []isolation.Step) error {
	for _, s := range steps {
		if s.Value == 0 {
			continue
		}
		if err := c.keys.wrote(ctx, s.Object); err != nil {
			return err
		}
	}
	return nil
}

// pick returns a random hot instance of a Concern.
func (c *client) pick(concern string) isolation.Object {
	return c.keys.object(c.keys.pick(c.rng, concern))
}

// candidates returns up to n different hot instances of a Concern.
func (c *client) candidates(concern string, n int) (out []isolation.Object) {
	spots := c.keys.spots[concern]
	for _, i := range c.rng.Perm(len(spots))[:min(n, len(spots))] {
		out = append(out, c.keys.object(spots[i]))
	}
	return out
}

// chooseProgram returns a random program.
func (c *client) chooseProgram() program {
	p := program{Abort: c.rng.IntN(10) == 0, ReadOnly: c.rng.IntN(4) == 0}
	for n := range 2 + c.rng.IntN(3) {
		var i instruction
		switch concern, kind := concerns[c.rng.IntN(len(concerns))], c.rng.IntN(7); {
		case kind == 6:
			i.Candidates = []isolation.Object{c.keys.object(&c.keys.ranged)}
		case kind == 0:
			i.Candidates = []isolation.Object{c.keys.object(&c.keys.lazy)}
		case kind <= 3 && n > 0:
			i.Candidates = c.candidates(concern, 2+c.rng.IntN(2))
		default:
			i.Candidates = []isolation.Object{c.pick(concern)}
		}
		branch := n > 0 && c.rng.IntN(3) == 0
		action := c.rng.IntN(6)
		if p.ReadOnly {
			action = -1
		}
		switch action {
		case 0, 1:
			i.Value, i.Branch = c.keys.next(), branch
		case 2: // read, and then write the same instance
			p.Instructions = append(p.Instructions, i)
			i = instruction{Value: c.keys.next(), Branch: branch}
		case 3:
			i.Fail, i.Branch = true, branch
		default:
			i.Branch = branch
		}
		p.Instructions = append(p.Instructions, i)
	}
	return p
}

// interpret runs and records a program, and returns its steps if it has committed. It returns an error only if the
// platform's response is invalid.
func (c *client) interpret(ctx context.Context, p program) (steps []isolation.Step, err error) {
	in, err := json.Marshal(p)
	if err != nil {
		return nil, err
	}
	possible, conditional := p.writes()
	c.keys.markConditional(conditional)
	pending := c.recorder.Begin(c.id, possible...)
	function := interpreterFunction()
	function.ReadOnly = p.ReadOnly
	out, err := txn.Do(ctx, c.txns, txn.Invoke[*wrapperspb.BytesValue](function, wrapperspb.Bytes(in)))
	switch {
	case err != nil:
		pending.End(outcome(err))
		return nil, nil
	case p.Abort:
		return nil, errMustFail
	}
	if err := json.Unmarshal(out.GetValue(), &steps); err != nil {
		return nil, err
	}
	pending.Commit(steps)
	return steps, nil
}

// choose returns the steps of a random transaction.
func (c *client) choose() (steps []isolation.Step) {
	read := func(concern string) { steps = append(steps, readOf(c.pick(concern))) }
	write := func(concern string) { steps = append(steps, writeOf(c.pick(concern), c.keys.next())) }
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
	return steps
}

// errMustFail reports that a transaction committed although its function or one of its steps fails.
var errMustFail = errors.New("a transaction with a failing step was acknowledged")

// do runs and records a transaction. If refuse is not nil, it adds a failing step on that object.
// It returns an error only if the platform's response is invalid.
func (c *client) do(ctx context.Context, steps []isolation.Step, refuse *isolation.Object) error {
	var calls []txn.Step
	for _, s := range steps {
		calls = append(calls, step(s).Step)
	}
	if refuse != nil {
		calls = append(calls, refusal(*refuse).Step)
	}
	pending := c.recorder.Begin(c.id, steps...)
	results, err := c.call(ctx, calls)
	if err != nil {
		pending.End(outcome(err))
		return nil
	}
	if refuse != nil {
		return errMustFail
	}
	var found [][]int64
	for i, s := range steps {
		if s.Value != 0 {
			continue
		}
		m := newInstance()
		if err := proto.Unmarshal(results[i].GetValue(), m); err != nil {
			return err
		}
		list, err := seen(m)
		if err != nil {
			return err
		}
		found = append(found, list)
	}
	pending.End(isolation.OK, found...)
	return nil
}

// call runs steps as one transaction. A single step runs without a function.
func (c *client) call(ctx context.Context, steps []txn.Step) ([]*rkcyv1.StepResult, error) {
	if len(steps) > 1 {
		list, err := txn.Do(ctx, c.txns, txnfunc.List(steps...))
		return list.GetResults(), err
	}
	result, err := c.txns.Run(ctx, steps[0])
	if err != nil {
		return nil, err
	}
	return []*rkcyv1.StepResult{{Value: result.Value}}, nil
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
