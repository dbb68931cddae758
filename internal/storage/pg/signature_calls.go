package pg

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// CallCheck is the result of CheckCalls.
type CallCheck struct {
	// Conflicts describes the calls that the program could not run, or would misread.
	Conflicts []string
	// Notes describes those of which it would ignore a part.
	Notes []string
	// Irreversible describes the calls that it could make, and that the previous release would misread.
	Irreversible []string
	// blocked has the names, as SQL literals, of the changed signatures that have calls.
	blocked []string
}

// CheckCalls compares the program with the scheduled calls, pending retries and running sagas in the database.
func CheckCalls(ctx context.Context, t *Target) (out CallCheck, err error) {
	diffs, lacking, err := diffSignatures(ctx, t.pool, t.cfg.Signatures)
	if err != nil {
		return out, pgclient.SchemaError(err)
	}
	models, err := t.readModels(ctx)
	if err != nil {
		return out, pgclient.SchemaError(err)
	}
	lackingNames, moved := changedNames(models, t.cfg.Mappings)
	// No call can be pending of something that is new.
	diffs = slices.DeleteFunc(diffs, func(d *signatureDiff) bool { return d.recorded.messages == nil })
	return compareCalls(ctx, t, diffs, append(lacking, lackingNames...), moved)
}

// compareCalls looks for the pending calls that need changed signatures, names that the program lacks, or moved names.
func compareCalls(ctx context.Context, t *Target, diffs []*signatureDiff, lacking, moved []string) (out CallCheck, _ error) {
	if len(diffs)+len(lacking)+len(moved) == 0 { // the usual case, which saves reading every pending call
		return out, nil
	}
	calls, err := countCalls(ctx, t, diffs)
	if err != nil {
		return out, err
	}
	for _, name := range lacking {
		if n := calls.all[name]; n > 0 {
			out.Conflicts = append(out.Conflicts, fmt.Sprintf("this program lacks %s, which has %s; %s", name, pendingText(n), untilEnded))
		}
	}
	for _, name := range moved {
		if n := calls.all[name]; n > 0 {
			out.Conflicts = append(out.Conflicts, fmt.Sprintf(
				"%s has another number now, so the update mask of %s would overwrite the wrong field; %s", name, pendingText(n),
				untilEnded))
		}
	}
	for _, d := range diffs {
		if calls.all[d.name] > 0 {
			out.blocked = append(out.blocked, "'"+strings.ReplaceAll(d.name, "'", "''")+"'")
		}
		changes := d.misread
		// After a rollback, the running release and its hotfixes cannot be expected to reserve the next one's numbers.
		if !d.isAccepted() {
			changes = slices.Concat(changes, d.unreserved)
		}
		conflicts := calls.explain(d, changes)
		switch n := calls.withUnknown[d.name]; {
		case len(conflicts) > 0:
			out.Conflicts = append(out.Conflicts, conflicts...)
		case len(d.misread) > 0:
			out.Irreversible = append(out.Irreversible,
				d.name+" changes incompatibly; once a call of it is pending, the previous program would misread that call")
		case n > 0:
			out.Notes = append(out.Notes, fmt.Sprintf("%s has %s with a removed field, which this program ignores", d.name, pendingText(n)))
		}
	}
	return out, nil
}

// CallWarnings returns the conflicts of CheckCalls, for the commands that must not refuse them because a rollback has
// them too.
func CallWarnings(ctx context.Context, t *Target) []string {
	check, err := CheckCalls(ctx, t)
	if err != nil {
		return []string{"the pending calls could not be checked: " + pgclient.Redact(txn.AsError(err).Message)}
	}
	return check.Conflicts
}

// misreadCalls returns the incompatible changes of the signatures and names that are in use. It leaves out what a
// rollback also does, which is to lack a function, a command, a field or a role.
func misreadCalls(ctx context.Context, t *Target, models *pgtable.RecordedModels) ([]string, error) {
	diffs, _, err := diffSignatures(ctx, t.pool, t.cfg.Signatures)
	if err != nil {
		return nil, err
	}
	diffs = slices.DeleteFunc(diffs, func(d *signatureDiff) bool { return len(d.misread) == 0 })
	for _, d := range diffs {
		d.unreserved = nil
	}
	_, moved := changedNames(models, t.cfg.Mappings)
	check, err := compareCalls(ctx, t, diffs, nil, moved)
	if len(check.blocked) > 0 {
		check.Conflicts = append(check.Conflicts, fmt.Sprintf(afterRestore, strings.Join(check.blocked, ", ")))
	}
	return check.Conflicts, err
}

// afterRestore names the way out of a deadlock: only a running program can apply the log that ends the calls of a backup.
const afterRestore = `Only if "db restore" has just restored a backup from before "db migrate" accepted this change, ` +
	`the calls have ended since. In that case, run this SQL and try again: DELETE FROM ` + signatureTable + ` WHERE name IN (%s)`

const untilEnded = `keep the old definition as long as "txn list" shows such a call, or end them with "txn cancel"`

func pendingText(n int) string {
	if n == 1 {
		return "1 pending call"
	}
	return fmt.Sprintf("%d pending calls", n)
}

// callCounts holds numbers of pending transactions, by the names of the signatures, fields and roles that they need.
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
		count(txnstate.HolderOf(call))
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

// eachNeed calls need for each function, command, field and role that a pending transaction names. A saga needs its
// completed steps too, because it replays them, and their compensations.
func eachNeed(v *rkcyv1.Visit, need func(name string, request []byte)) {
	stepNeeds(v.GetTxn().GetCall(), txnstate.IsSaga(v.GetTxn()) || v.GetTxn().GetScheduled().GetSaga(), 0, need)
	for _, s := range v.GetSaga().GetSteps() {
		stepNeeds(s, false, 0, need)
	}
	for _, role := range txnstate.StoredRoles(v) {
		need(roleName(role), nil)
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
	// Some built-in calls carry more names. One that cannot be decoded will fail with any program, so the error is ignored.
	switch {
	case txnfunc.IsList(s.GetFunction()):
		list := &rkcyv1.StepList{}
		_ = codec.UnmarshalUntrusted(s.GetPayload(), list)
		for _, listed := range list.GetSteps() {
			stepNeeds(listed, false, depth+1, need)
		}
	case s.GetFunction() == txnstate.DeliveryFunction:
		delivery := &rkcyv1.Delivery{}
		_ = codec.UnmarshalUntrusted(s.GetPayload(), delivery)
		stepNeeds(delivery.GetCall(), false, depth+1, need)
	case s.GetCommand() == txn.CommandSchedule:
		scheduled := &rkcyv1.SchedulePayload{}
		_ = codec.UnmarshalUntrusted(s.GetPayload(), scheduled)
		stepNeeds(scheduled.GetCall(), scheduled.GetSaga(), depth+1, need)
	case s.GetCommand() == txn.CommandUpdate, s.GetCommand() == txn.CommandUpsert:
		update := &rkcyv1.UpdatePayload{}
		_ = codec.UnmarshalUntrusted(s.GetPayload(), update)
		for _, path := range update.GetPaths() {
			name, _, _ := strings.Cut(path, ".") // a nested field cannot be renamed
			need(fieldName(s.GetConcern(), name), nil)
		}
	}
}
