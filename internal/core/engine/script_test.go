package engine

import (
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A script is the request of a test function. Each line calls a command, as in "alpha/k0 Append", and may
// end with options:
//
//	<n         wait for the result of line n, and use it as the payload
//	!n         wait for the result of line n, and skip the call if it has paths
//	~n         wait for the result of line n, and skip the call if it has no paths
//	about      make the instance the subject of the transaction
//	undo=Name  compensate with the command Name
//	noundo     do not compensate
//
// The response is a ResultList, in which a skipped call has an empty value.
const (
	scriptName     = "test.Script"
	sagaScriptName = "test.SagaScript"
)

// scriptFunctions returns a new set with the functions that run scripts.
func scriptFunctions() txnfunc.Set {
	isolated, saga := txn.NewFunction(scriptName, runScript), txn.NewFunction(sagaScriptName, runScript)
	saga.Saga = true
	return txnfunc.Set{scriptName: &isolated, sagaScriptName: &saga}
}

// script returns the step that runs a script. A transaction with one line is a single command.
func script(id txn.ID, saga bool, lines ...string) txn.Step {
	if len(lines) == 1 && !saga {
		return parseLine(id, lines[0]).Step
	}
	f := txn.Function{Name: scriptName, ReadOnly: !saga}
	if saga {
		f.Name, f.Saga = sagaScriptName, true
	}
	for _, line := range lines {
		f.ReadOnly = f.ReadOnly && parseLine(id, line).ReadOnly()
	}
	return txn.Invoke[*rkcyv1.ResultList](f, &list{Paths: lines}).Step
}

// parseLine returns the call in a line of a script, without the options that refer to other lines.
func parseLine(id txn.ID, line string) txn.TypedStep[*list] {
	f := strings.Fields(line)
	concern, key, _ := strings.Cut(f[0], "/")
	access, payload := rkcyv1.Access_ACCESS_WRITE, &list{}
	switch f[1] {
	case "Look", txn.CommandRead:
		access = rkcyv1.Access_ACCESS_READ
	case txn.CommandCreate:
		payload = &list{Value: []byte(key), Paths: []string{id.String()}}
	}
	step := rkcyimpl.NewStep(concern, key, f[1], access, payload, func() *list { return &list{} })
	switch f[1] {
	case "Append", "Refuse", "Panic":
		step = step.CompensatedBy("Unappend")
	case "Pay":
		step = rkcyimpl.AsExternal(step.CompensatedBy("Refund"))
	}
	for _, word := range f[2:] {
		switch name, value, _ := strings.Cut(word, "="); name {
		case "undo":
			step = step.CompensatedBy(value)
		case "noundo":
			step = step.WithoutCompensation()
		}
	}
	return step
}

func runScript(tx txn.Tx, in *list) (*rkcyv1.ResultList, error) {
	lines := in.GetPaths()
	for _, line := range lines {
		if strings.HasSuffix(line, " about") {
			step := parseLine(txn.ID{}, line)
			tx.About(step.Concern, step.Key)
		}
	}
	futures := make([]txn.RawFuture, len(lines)) // nil for a skipped call
	get := func(i int) ([]byte, error) {
		if futures[i] == nil {
			return nil, nil
		}
		return futures[i].Get()
	}
	for i, line := range lines {
		step, skip := parseLine(tx.ID(), line).Step, false
		for _, word := range strings.Fields(line)[2:] {
			from, err := strconv.Atoi(word[1:])
			if err != nil {
				continue
			}
			raw, err := get(from)
			if err != nil {
				return nil, err
			}
			earlier := &list{}
			if err := proto.Unmarshal(raw, earlier); err != nil {
				return nil, err
			}
			if word[0] == '<' {
				step.Payload = earlier
			} else {
				skip = skip || (word[0] == '!') == (len(earlier.GetPaths()) > 0)
			}
		}
		if !skip {
			futures[i] = tx.Call(step)
		}
	}
	out := &rkcyv1.ResultList{}
	for i := range futures {
		raw, err := get(i)
		if err != nil {
			return nil, err
		}
		out.Results = append(out.Results, &rkcyv1.StepResult{Value: raw})
	}
	return out, nil
}

// scriptResults returns the results in the response to a script with n lines, or nil if it has failed.
func scriptResults(r *rkcyv1.Response, saga bool, n int) []*rkcyv1.StepResult {
	if r == nil || r.GetError() != nil {
		return nil
	}
	if n == 1 && !saga {
		return []*rkcyv1.StepResult{{Value: r.GetValue(), Version: r.GetVersion()}}
	}
	out := &rkcyv1.ResultList{}
	if proto.Unmarshal(r.GetValue(), out) != nil {
		return nil
	}
	return out.GetResults()
}

// valueOf returns the result of line i of a script that a table has submitted.
func valueOf(s *simTxn, i int) string {
	out := &rkcyv1.ResultList{}
	if proto.Unmarshal(s.response.GetValue(), out) != nil || i >= len(out.GetResults()) {
		return ""
	}
	return string(out.GetResults()[i].GetValue())
}

// isSkipped reports whether a script has skipped the call that has the given result.
func isSkipped(r *rkcyv1.StepResult) bool { return len(r.GetValue()) == 0 }
