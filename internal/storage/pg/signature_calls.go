package pg

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/function"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// CheckCalls compares the program with the scheduled calls, delayed transactions and running sagas in the database. The
// conflicts are those that it could not run, or would misread. The notes are those of which it would ignore a part.
func CheckCalls(ctx context.Context, t *Target) (conflicts, notes []string, err error) {
	diffs, lacking, err := diffSignatures(ctx, t.pool, t.cfg.Signatures)
	if err != nil {
		return nil, nil, pgclient.SchemaError(err)
	}
	// No call can be pending of something that is new.
	diffs = slices.DeleteFunc(diffs, func(d *signatureDiff) bool { return d.recorded.messages == nil })
	if len(diffs)+len(lacking) == 0 {
		return nil, nil, nil
	}
	calls, err := countCalls(ctx, t, diffs)
	if err != nil {
		return nil, nil, err
	}
	for _, name := range lacking {
		if n := calls.all[name]; n > 0 {
			conflicts = append(conflicts, fmt.Sprintf("this program lacks %s, which has %s; %s", name, pendingText(n), untilEnded))
		}
	}
	for _, d := range diffs {
		conflicts = append(conflicts, calls.explain(d, slices.Concat(d.misread, d.unreserved))...)
		if n := calls.withUnknown[d.name]; n > 0 && len(d.misread)+len(d.unreserved) == 0 {
			notes = append(notes, fmt.Sprintf("%s has %s with a removed field, which this program ignores", d.name, pendingText(n)))
		}
	}
	return conflicts, notes, nil
}

// misreadCalls returns the incompatible changes of the signatures that are in use. It leaves out what a rollback also
// does, which is to lack a function, a command or a field.
func misreadCalls(ctx context.Context, t *Target) (problems []string, err error) {
	diffs, _, err := diffSignatures(ctx, t.pool, t.cfg.Signatures)
	diffs = slices.DeleteFunc(diffs, func(d *signatureDiff) bool { return len(d.misread) == 0 })
	if err != nil || len(diffs) == 0 {
		return nil, err
	}
	calls, err := countCalls(ctx, t, nil)
	if err != nil {
		return nil, err
	}
	for _, d := range diffs {
		problems = append(problems, calls.explain(d, d.misread)...)
	}
	return problems, nil
}

const untilEnded = `keep the old definition as long as "txn list" shows such a call, or end them with "txn cancel"`

func pendingText(n int) string {
	if n == 1 {
		return "1 pending call"
	}
	return fmt.Sprintf("%d pending calls", n)
}

// callCounts holds numbers of pending transactions, by the names of the signatures that they need.
type callCounts struct {
	all map[string]int
	// withUnknown counts those in which a request has a field that the program does not define.
	withUnknown map[string]int
}

// explain returns the changes of a signature, with what depends on it. It returns nil if nothing does.
func (c callCounts) explain(d *signatureDiff, changes []string) (problems []string) {
	for _, change := range changes {
		if d.permanent {
			problems = append(problems, d.name+": "+change)
		} else if n := c.all[d.name]; n > 0 {
			problems = append(problems, fmt.Sprintf("%s has %s: %s; or %s", d.name, pendingText(n), change, untilEnded))
		}
	}
	return problems
}

// countCalls reads all pending transactions. It decodes only the requests of the signatures in inspect.
func countCalls(ctx context.Context, t *Target, inspect []*signatureDiff) (callCounts, error) {
	counts := callCounts{all: map[string]int{}, withUnknown: map[string]int{}}
	inspected := map[string]*signatureDiff{}
	for _, d := range inspect {
		inspected[d.name] = d
	}
	count := func(v *rkcyv1.Visit) {
		needed := map[string]bool{} // true if a request has an unknown field
		eachNeed(v, func(name string, request []byte) {
			d := inspected[name]
			needed[name] = needed[name] || d != nil && d.hasUnknown(request)
		})
		for name, unknown := range needed {
			counts.all[name]++
			if unknown {
				counts.withUnknown[name]++
			}
		}
	}
	// A scheduled saga moves from the first table to the second when it starts, so this order cannot miss it.
	err := t.EachCall(ctx, func(call *rkcyv1.Transaction) error {
		count(protocol.HolderOf(call))
		return nil
	})
	if err != nil {
		return counts, err
	}
	pending, err := ReadPending(ctx, t)
	for _, p := range pending {
		if p.GetOutcome() == nil {
			count(p.GetVisit())
		}
	}
	return counts, err
}

func (s Signature) hasUnknown(request []byte) bool {
	m := s.messages[0]()
	return codec.UnmarshalUntrusted(request, m) == nil &&
		!protowalk.EachMessage(m.ProtoReflect(), func(m protoreflect.Message) bool { return len(m.GetUnknown()) == 0 })
}

// eachNeed calls need for each function and command that a pending transaction names. A saga needs its completed steps
// too, because it replays them, and their compensations.
func eachNeed(v *rkcyv1.Visit, need func(name string, request []byte)) {
	stepNeeds(v.GetTxn().GetCall(), protocol.IsSaga(v.GetTxn()) || v.GetTxn().GetScheduled().GetSaga(), 0, need)
	for _, s := range v.GetSaga().GetSteps() {
		stepNeeds(s, false, 0, need)
	}
}

func stepNeeds(s *rkcyv1.Step, saga bool, depth int, need func(name string, request []byte)) {
	const maxDepth = 8 // the payloads have not been validated yet
	if s == nil || depth > maxDepth {
		return
	}
	nameOf := func(name string) string { return commandName(s.GetConcern(), name) }
	if s.GetFunction() != "" {
		nameOf = func(name string) string { return functionName(name, saga) }
	}
	need(nameOf(cmp.Or(s.GetFunction(), s.GetCommand())), s.GetPayload())
	if s.GetCompensation() != "" {
		need(nameOf(s.GetCompensation()), nil)
	}
	// Some built-in calls carry others. One that cannot be decoded will fail with any program, so the error is ignored.
	switch {
	case function.IsList(s.GetFunction()):
		list := &rkcyv1.StepList{}
		_ = codec.UnmarshalUntrusted(s.GetPayload(), list)
		for _, listed := range list.GetSteps() {
			stepNeeds(listed, false, depth+1, need)
		}
	case s.GetFunction() == protocol.DeliveryFunction:
		delivery := &rkcyv1.Delivery{}
		_ = codec.UnmarshalUntrusted(s.GetPayload(), delivery)
		stepNeeds(delivery.GetCall(), false, depth+1, need)
	case s.GetCommand() == txn.CommandSchedule:
		scheduled := &rkcyv1.SchedulePayload{}
		_ = codec.UnmarshalUntrusted(s.GetPayload(), scheduled)
		stepNeeds(scheduled.GetCall(), scheduled.GetSaga(), depth+1, need)
	}
}
