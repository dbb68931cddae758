package txnfunc

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Names of the built-in functions, which call a fixed list of steps. Their request is a StepList, and their
// response a ResultList.
const (
	ListName     = "rkcy.List"
	SagaListName = "rkcy.SagaList"
)

// IsList reports whether name is that of a built-in function for a fixed list of steps.
func IsList(name string) bool { return name == ListName || name == SagaListName }

var list, sagaList = newList(ListName, false), newList(SagaListName, true)

func newList(name string, saga bool) txn.Function {
	f := txn.NewFunction(name, runList)
	f.Saga = saga
	return f
}

// List returns a step that runs the given steps as one transaction.
func List(steps ...txn.Step) txn.TypedStep[*rkcyv1.ResultList] {
	f := list
	f.ReadOnly = !slices.ContainsFunc(steps, func(s txn.Step) bool { return !s.ReadOnly() })
	return invokeList(f, steps)
}

// SagaList returns a step that runs the given steps as a saga.
func SagaList(steps ...txn.Step) txn.TypedStep[*rkcyv1.ResultList] {
	return invokeList(sagaList, steps)
}

func invokeList(f txn.Function, steps []txn.Step) txn.TypedStep[*rkcyv1.ResultList] {
	in := &rkcyv1.StepList{Steps: make([]*rkcyv1.Step, len(steps))}
	for i := range steps {
		in.Steps[i] = &rkcyv1.Step{}
		if err := txnstate.EncodeStep(in.GetSteps()[i], &steps[i], f.Saga); err != nil {
			return txn.Invoke[*rkcyv1.ResultList](f, invalidList{in, i, err})
		}
	}
	return txn.Invoke[*rkcyv1.ResultList](f, in)
}

// invalidList is the payload of a list with an invalid step; see txnstate.EncodeStep.
type invalidList struct {
	proto.Message
	index int
	err   *txn.Error
}

func (l invalidList) PayloadError() error { return errStep(l.index, l.err.Message) }

func errStep(index int, message string) error { return fmt.Errorf("step %d: %s", index+1, message) }

func runList(t txn.Tx, in *rkcyv1.StepList) (*rkcyv1.ResultList, error) {
	run := t.(*tx)
	if len(in.GetSteps()) == 0 {
		return nil, txn.Errorf(errcode.InvalidArgument, "the transaction has no steps")
	}
	calls := make([]call, len(in.GetSteps()))
	for i, s := range in.GetSteps() {
		if !run.count() {
			return nil, run.stopped
		}
		if err := txnstate.CheckListed(s); err != nil {
			return nil, txn.Errorf(errcode.InvalidArgument, "%w", errStep(i, err.Error()))
		}
		calls[i].tx = run
		run.add(&calls[i], s, nil)
	}
	out := &rkcyv1.ResultList{Results: make([]*rkcyv1.StepResult, len(calls))}
	for i := range calls {
		out.Results[i] = calls[i].step.GetResult()
		if out.GetResults()[i] == nil {
			out.Results[i] = &rkcyv1.StepResult{} // the run is suspended, or fails with the error of an earlier step
		}
	}
	return out, nil
}
