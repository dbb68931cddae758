package workload

import (
	"encoding/json"
	"fmt"
	"strings"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// program is the request of the workload's transaction function, which interprets it. The response lists the
// steps that the program has made, with the results of their reads.
type program struct {
	Instructions []instruction
	// Abort makes the function return an error after its last instruction.
	Abort bool
	// ReadOnly submits the program as a read-only function, which is unrecorded unless it takes a lock.
	ReadOnly bool
}

// instruction reads or writes one instance.
type instruction struct {
	// Candidates lists the instances. If there are several, the results of the earlier reads select one. If there is
	// none, the instruction uses the instance of the preceding read once its result is known, which upgrades the lock.
	Candidates []isolation.Object
	// Value is the value to write, or 0 for a read.
	Value int64
	// Branch makes it depend on the results of the earlier reads whether the instruction runs.
	Branch bool
	// Fail replaces a read with a command that changes the instance and then fails. The function handles
	// the error, which reveals the elements that the instance had.
	Fail bool
}

// step returns the step that the instruction makes on o.
func (i instruction) step(o isolation.Object) isolation.Step {
	if i.Value == 0 {
		return readOf(o)
	}
	return writeOf(o, i.Value)
}

// writes returns every write that p can make, and the values whose writes depend on the results of its reads.
func (p program) writes() (possible []isolation.Step, conditional []int64) {
	var candidates []isolation.Object
	for _, i := range p.Instructions {
		if len(i.Candidates) > 0 {
			candidates = i.Candidates
		}
		if i.Value == 0 {
			continue
		}
		if len(candidates) > 1 || i.Branch {
			conditional = append(conditional, i.Value)
		}
		for _, o := range candidates {
			possible = append(possible, i.step(o))
		}
	}
	return possible, conditional
}

// interpreterFunction returns the transaction function that runs a program.
func interpreterFunction() txn.Function {
	return txn.NewFunction("workload.Interpret", func(tx txn.Tx, in *wrapperspb.BytesValue) (*wrapperspb.BytesValue, error) {
		var p program
		if err := json.Unmarshal(in.GetValue(), &p); err != nil {
			return nil, err
		}
		r := &interpreter{tx: tx}
		for _, i := range p.Instructions {
			if err := r.execute(i); err != nil {
				return nil, err
			}
		}
		if err := r.collect(); err != nil {
			return nil, err
		}
		if p.Abort {
			return nil, txn.Errorf(errcode.FailedPrecondition, "aborted on purpose")
		}
		out, err := json.Marshal(r.steps)
		return wrapperspb.Bytes(out), err
	})
}

func functions() txnfunc.Set {
	f := interpreterFunction()
	return txnfunc.Set{f.Name: &f}
}

// interpreter is one run of a program. It asks for results as late as possible, so that several calls are outstanding.
type interpreter struct {
	tx    txn.Tx
	steps []isolation.Step
	// reads lists the reads whose results are not in steps yet.
	reads []pendingRead
	// digest depends on all results in steps.
	digest int64
}

type pendingRead struct {
	index  int // in interpreter.steps
	fails  bool
	result txn.Future[*instance]
}

func (r *interpreter) execute(i instruction) error {
	if i.Branch || len(i.Candidates) != 1 {
		if err := r.collect(); err != nil {
			return err
		}
	}
	if i.Branch && (r.digest+i.Value)%3 == 0 {
		return nil
	}
	var o isolation.Object
	if n := int64(len(i.Candidates)); n > 0 {
		o = i.Candidates[r.digest%n]
	} else {
		o = r.steps[len(r.steps)-1].Object
	}
	s := i.step(o)
	if isRanged(o) {
		err := accessRanged(r.tx, &s)
		r.steps = append(r.steps, s)
		return err
	}
	call := step(s)
	if i.Fail {
		call = refusal(o)
	}
	result := txn.Call(r.tx, call)
	if i.Value == 0 {
		r.reads = append(r.reads, pendingRead{len(r.steps), i.Fail, result})
	} else if isLazy(o) {
		if _, err := result.Get(); txn.CodeOf(err) == errcode.NotFound {
			r.steps = append(r.steps, readOf(o)) // the error shows that the list was empty
			txn.Call(r.tx, create(o))
			txn.Call(r.tx, call)
		} else if err != nil {
			return err
		}
	}
	r.steps = append(r.steps, s)
	return nil
}

// collect waits for the results of all reads.
func (r *interpreter) collect() error {
	for _, read := range r.reads {
		s := &r.steps[read.index]
		m, err := read.result.Get()
		switch code := txn.CodeOf(err); {
		case code == errcode.NotFound && isLazy(s.Object):
		case code == errcode.FailedPrecondition && read.fails:
			m = &instance{Paths: strings.Fields(strings.TrimPrefix(txn.AsError(err).Message, refusedPrefix))}
		case err != nil:
			return err
		case read.fails:
			return fmt.Errorf("%s succeeded on %v", commandRefuse, s.Object)
		}
		s.Seen, err = seen(m)
		if err != nil {
			return err
		}
		for _, v := range s.Seen {
			r.digest += v
		}
	}
	r.reads = nil
	return nil
}

// dropUnseenWrites completes the history of the programs whose outcome is unknown, which were recorded with all
// their possible writes. It drops each write of a conditional value that no read has seen.
func dropUnseenWrites(h isolation.History, conditional map[int64]bool) isolation.History {
	type write struct {
		object isolation.Object
		value  int64
	}
	observed := map[write]bool{}
	for _, op := range h {
		for _, s := range op.Steps {
			for _, v := range s.Seen {
				observed[write{s.Object, v}] = true
			}
		}
	}
	for i, op := range h {
		if op.Outcome != isolation.Unknown {
			continue
		}
		h[i].Steps = nil
		for _, s := range op.Steps {
			if !conditional[s.Value] || observed[write{s.Object, s.Value}] {
				h[i].Steps = append(h[i].Steps, s)
			}
		}
	}
	return h
}
