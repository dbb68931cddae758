package engine

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The model runs programs one at a time on a map. It has no locks, replays or index lists, and shares no code with
// the engine. The serial order is the order in which the journals have committed the last execution of each unit.
// That moment lies between a request and its response, so if the model reproduces all results and changes in that
// order, the run was strictly serializable.

// modelTx implements txn.Saga. It runs every call at once.
type modelTx struct {
	id      txn.ID
	saga    bool
	version int
	run     func(s *rkcyv1.Step, ready func([]byte) bool) ([]byte, error)
	futures []*modelFuture
	// stopped is the error of all further calls.
	stopped error
}

type modelFuture struct {
	value []byte
	err   error
	seen  bool
}

func (f *modelFuture) Get() ([]byte, error) {
	f.seen = true
	return f.value, f.err
}

func (t *modelTx) ID() txn.ID       { return t.id }
func (t *modelTx) Version() int     { return t.version }
func (*modelTx) Now() time.Time     { return time.Time{} }
func (*modelTx) DueTime() time.Time { return time.Time{} }
func (*modelTx) Caller() txn.Caller { return txn.Caller{} }
func (*modelTx) About(_, _ string)  {}
func (*modelTx) RequestKey() string { return "" }

func (*modelTx) Writes(string, int) ([]string, int) { panic("the programs use no iterator") }

func (*modelTx) Failed(error) txn.RawFuture { panic("the programs use no Edit") }

// NewKey and Rand return dummies, which simPrograms.stable replaces.
func (*modelTx) NewKey() string   { return "" }
func (*modelTx) Rand() *rand.Rand { return rand.New(rand.NewPCG(0, 0)) }

func (t *modelTx) Call(s txn.Step) txn.RawFuture { return t.call(s, nil, nil) }

func (t *modelTx) Sleep(d time.Duration) error {
	_, err := t.call(txn.Step{}, &rkcyv1.Wait{DurationMs: d.Milliseconds()}, nil).Get()
	return err
}

func (t *modelTx) Await(read txn.Step, timeout time.Duration, ready func([]byte) bool) ([]byte, error) {
	return t.call(read, &rkcyv1.Wait{DurationMs: timeout.Milliseconds()}, ready).Get()
}

func (t *modelTx) call(s txn.Step, wait *rkcyv1.Wait, ready func([]byte) bool) *modelFuture {
	if t.saga && t.stopped == nil {
		t.stopped = t.ignored()
	}
	f := &modelFuture{err: t.stopped}
	if t.stopped == nil {
		f.value, f.err = t.run(&rkcyv1.Step{
			Concern: s.Concern, Key: s.Key, Command: s.Command, Function: s.Function, Payload: marshal(s.Payload),
			Compensation: s.Compensation, Wait: wait,
		}, ready)
		t.futures = append(t.futures, f)
	}
	return f
}

// ignored returns the first error that the function has not looked at.
func (t *modelTx) ignored() error {
	for _, f := range t.futures {
		if !f.seen && f.err != nil {
			return f.err
		}
	}
	return nil
}

// invoke runs a function to its end.
func (t *modelTx) invoke(f *txn.Function, payload []byte) ([]byte, error) {
	in := f.NewInput()
	if err := proto.Unmarshal(payload, in); err != nil {
		return nil, err
	}
	out, err := f.Run(t, in)
	if err = cmp.Or(t.stopped, err, t.ignored()); err != nil {
		return nil, err
	}
	return marshal(out), nil
}

// serialModel is the state after some units.
type serialModel struct {
	programs *simPrograms
	// items holds the instances that exist, by "concern/key".
	items map[string]item
	// touched maps each instance that the current unit has used to whether it has written it.
	touched map[string]bool
	// writers holds the last unit that changed each instance.
	writers map[string]*execution
	// cutNumbers holds, for each instance, the highest cut number of a unit that has used it and has changes.
	cutNumbers map[string]uint64
	// units holds the units so far.
	units map[unitID]*modelUnit
}

// modelUnit is a unit that the model has run.
type modelUnit struct {
	*execution
	// index is its position in the serial order.
	index int
	value []byte
	err   error
	// changedMs is when the instance of a command had last changed, in Unix ms.
	changedMs int64
}

func (m *serialModel) command(s *rkcyv1.Step, _ func([]byte) bool) ([]byte, error) {
	at := s.GetConcern() + "/" + s.GetKey()
	if _, used := m.touched[at]; !used {
		m.touched[at] = false
	}
	if s.GetCommand() == indextree.CommandScan {
		in := &rkcyv1.IndexScan{}
		m.programs.sim.unmarshal(s.GetPayload(), in)
		keys := m.group(s.GetKey())
		if in.GetDescending() {
			slices.Reverse(keys)
		}
		out := &rkcyv1.IndexKeys{Keys: keys[:min(int(in.GetLimit()), len(keys))], Count: uint64(len(keys))}
		for _, key := range out.GetKeys() {
			out.Orders = append(out.Orders, m.items["alpha/"+key].order())
		}
		return marshal(out), nil
	}
	payload := &list{}
	m.programs.sim.unmarshal(s.GetPayload(), payload)
	arg, command := itemOf(payload), s.GetCommand()
	i, exists := m.items[at]
	switch {
	case command == txn.CommandCreate && exists:
		return nil, txn.Errorf(errcode.AlreadyExists, "%s exists", at)
	case command == txn.CommandCreate:
		i = arg
	case !exists:
		return nil, txn.Errorf(errcode.NotFound, "%s does not exist", at)
	case command == txn.CommandRead:
		return marshal(i.list()), nil
	case command == "Add" && arg.count < 0 && i.count+arg.count < 0:
		return nil, txn.Errorf(errcode.FailedPrecondition, "%s is too small", at)
	case command == "Add":
		i.count += arg.count
	case command == "Subtract":
		i.count -= arg.count
	case command == "Set":
		i.group, i.name = arg.group, arg.name
	}
	m.items[at], m.touched[at] = i, true
	if command == txn.CommandDelete {
		delete(m.items, at)
	}
	return marshal(i.list()), nil
}

// group returns the keys that a scan of a group must find.
func (m *serialModel) group(name string) (keys []string) {
	for at, i := range m.items {
		if i.group == name && strings.HasPrefix(at, "alpha/") {
			keys = append(keys, i.key)
		}
	}
	slices.SortFunc(keys, func(a, b string) int {
		return cmp.Or(cmp.Compare(m.items["alpha/"+a].count, m.items["alpha/"+b].count), strings.Compare(a, b))
	})
	return keys
}

// checkConstraints returns an error if the current unit has violated a constraint.
func (m *serialModel) checkConstraints(before map[string]item) error {
	for at := range m.touched {
		i := m.items[at]
		if i.name == "" || i.name == before[at].name {
			continue
		}
		if strings.HasPrefix(at, "beta/") {
			if _, exists := m.items["alpha/"+i.name]; !exists {
				return txn.Errorf(errcode.NotFound, "%s refers to %s", at, i.name)
			}
			continue
		}
		for other, o := range m.items {
			if other != at && o.name == i.name && strings.HasPrefix(other, "alpha/") {
				return txn.Errorf(errcode.AlreadyExists, "%s and %s have the same name", at, other)
			}
		}
	}
	return nil
}

// run runs a unit atomically.
func (m *serialModel) run(x *execution) *modelUnit {
	u, before := &modelUnit{execution: x, index: len(m.units)}, maps.Clone(m.items)
	m.units[x.unitID], m.touched = u, map[string]bool{}
	if name := x.call.GetFunction(); name != "" {
		u.value, u.err = (&modelTx{id: x.txn, run: m.command}).invoke(m.programs.versions[x.version][name], x.call.GetPayload())
	} else {
		u.value, u.err = m.command(x.call, nil)
		if m.writers[x.call.GetConcern()+"/"+x.call.GetKey()] != nil {
			u.changedMs = m.writers[x.call.GetConcern()+"/"+x.call.GetKey()].timeMs
		}
	}
	if u.err == nil {
		u.err = m.checkConstraints(before)
		if u.err != nil {
			m.programs.seen["constraint"]++
		}
	}
	if u.err != nil {
		m.items, u.value = before, nil
		clear(m.touched)
	}
	return u
}

// checkChanges compares the changes of the unit that has just run with those that the engine has committed. It also
// verifies that the unit's cut number is not earlier than that of any unit on which it depends.
func (m *serialModel) checkChanges(x *execution, changes []committedChange) error {
	written, visits := map[string]bool{}, map[uint32]bool{}
	for _, c := range changes {
		if written[c.at] || visits[c.GetVisit()] || c.GetCutNumber() != x.cutNumber {
			return fmt.Errorf("its change of %s repeats an instance or a visit number, or is not in cut number %d", c.at, x.cutNumber)
		}
		written[c.at], visits[c.GetVisit()] = true, true
		if !m.isItem(c.at) {
			m.touched[c.at] = true
		} else if !m.touched[c.at] || !bytes.Equal(c.GetAfter().GetValue(), m.value(c.at)) {
			return fmt.Errorf("it has changed %s to %q, but the model has %v", c.at, c.GetAfter().GetValue(), m.items[c.at])
		}
	}
	for at, wrote := range m.touched {
		switch w := m.writers[at]; {
		case wrote && !written[at]:
			return fmt.Errorf("it has not changed %s, unlike the model", at)
		case w != nil && w.cutNumber > x.cutNumber, wrote && m.cutNumbers[at] > x.cutNumber:
			return fmt.Errorf("it is in cut number %d, but uses %s after a unit of a later one", x.cutNumber, at)
		case wrote:
			m.writers[at] = x
		}
		if len(changes) > 0 {
			m.cutNumbers[at] = max(m.cutNumbers[at], x.cutNumber)
		}
	}
	return nil
}

func (*serialModel) isItem(at string) bool {
	name, _, _ := strings.Cut(at, "/")
	return slices.Contains(simConcerns, name)
}

// value returns the row that the database must have for an item or a unique value, or nil.
func (m *serialModel) value(at string) []byte {
	switch name, key, _ := strings.Cut(at, "/"); name {
	case namesConcern:
		for owner, i := range m.items {
			if i.name == key && strings.HasPrefix(owner, "alpha/") {
				return marshal(&rkcyv1.UniqueEntry{Value: key, Owner: i.key})
			}
		}
	default:
		if i, exists := m.items[at]; exists {
			return marshal(i.list())
		}
	}
	return nil
}

// checkRows compares the database with the model.
func (m *serialModel) checkRows() (errs []error) {
	rows := m.programs.sim.database.rows
	all := slices.Collect(maps.Keys(rows))
	for at, i := range m.items {
		if all = append(all, at); strings.HasPrefix(at, "alpha/") {
			all = append(all, namesConcern+"/"+i.name, groupsConcern+"/"+i.group)
		}
	}
	slices.Sort(all)
	for _, at := range slices.Compact(all) {
		if page, ok := strings.CutPrefix(at, groupsConcern+"/"); ok && page != "" {
			errs = append(errs, m.checkPage(page)...)
		} else if got, want := rows[at].GetValue(), m.value(at); !strings.HasSuffix(at, "/") && !bytes.Equal(got, want) {
			errs = append(errs, fmt.Errorf("the database has %q for %s, but the model has %q", got, at, want))
		}
	}
	return errs
}

// checkPage compares the list to which a page belongs with the model. The page must be in its tree, unless it is deleted.
func (m *serialModel) checkPage(key string) (errs []error) {
	reached := m.programs.sim.database.rows[groupsConcern+"/"+key].GetVersion() == 0
	list := indextree.List{Root: indextree.RootOf(key), Read: func(at string) ([]byte, error) {
		page := &rkcyv1.IndexPage{}
		m.programs.sim.unmarshal(m.programs.sim.database.rows[groupsConcern+"/"+at].GetValue(), page)
		reached = reached || at == key
		return page.GetEntries(), nil
	}}
	n, _ := list.Len()
	got, err := list.Slice(0, n)
	want := m.group(list.Root)
	if err != nil || !reached || !slices.EqualFunc(got, want, func(e indextree.Entry, key string) bool {
		return string(e.Key) == key && bytes.Equal(e.Order, m.items["alpha/"+key].order())
	}) {
		errs = append(errs, fmt.Errorf("page %s (reached: %t) is in a list of %d entries (%s), but the model has %v",
			key, reached, n, fmt.Sprint(err), want))
	}
	return errs
}

// isProgramError reports whether a program or a command has caused an error, rather than the platform.
func isProgramError(err *rkcyv1.Error) bool {
	return slices.Contains([]errcode.Code{errcode.FailedPrecondition, errcode.NotFound, errcode.AlreadyExists}, err.GetCode())
}

// reported returns the result that the response of a transaction reports for a unit, or nil if the platform has
// aborted the unit.
func (p *simPrograms) reported(id unitID, steps map[txn.ID][]*rkcyv1.Step) *rkcyv1.StepResult {
	r := p.responses[id.txn]
	switch all := steps[id.txn]; {
	case !p.sim.edge.txns[id.txn].saga && r != nil && (r.GetError() == nil || isProgramError(r.GetError())):
		return &rkcyv1.StepResult{Value: r.GetValue(), Error: r.GetError()}
	case id.position >= len(all):
	case all[id.position].GetCommand() == "Pay" || txnstate.Describe(all[id.position]) == "sleep":
		// Such a step has no execution. This one preceded a restart, after which the saga had another version.
	case !id.undo:
		return all[id.position].GetResult()
	case all[id.position].GetResult().GetUndone():
		return &rkcyv1.StepResult{}
	}
	return nil
}

// serialOrder returns the last execution of each unit, in order.
func (p *simPrograms) serialOrder() []*execution {
	last := map[unitID]*execution{}
	for _, x := range p.executions {
		if x.call == nil { // the function of a saga
			continue
		}
		if earlier := last[x.unitID]; earlier != nil && x.version < 0 {
			x.version = earlier.version
		}
		last[x.unitID] = x
	}
	return slices.DeleteFunc(slices.Clone(p.executions), func(x *execution) bool { return last[x.unitID] != x })
}

// check runs all programs in the model, and compares their responses, their changes and the final database.
func (p *simPrograms) check() error {
	steps := map[txn.ID][]*rkcyv1.Step{}
	for _, x := range p.sim.edge.order {
		r := p.responses[x.id]
		if x.responses != 1 || !proto.Equal(x.response, r) {
			return fmt.Errorf("%v has %d responses, of which the first is %v; want only %v", x.id, x.responses, x.response, r)
		}
		if code := r.GetError().GetCode(); r.GetError() != nil && !isProgramError(r.GetError()) &&
			(code != errcode.Aborted || !p.upgrade) &&
			!slices.Contains([]errcode.Code{
				errcode.DeadlineExceeded, errcode.Cancelled, errcode.Unavailable, errcode.ResourceExhausted,
			}, code) {
			return fmt.Errorf("%v has failed unexpectedly: %v", x.id, r.GetError())
		}
		if x.saga {
			var err error
			steps[x.id], err = txnstate.ResponseCalls(nil, p.sim.outcomeOf(x))
			p.sim.must(err)
		}
	}
	m := &serialModel{
		programs: p, items: maps.Clone(p.initial), writers: map[string]*execution{}, cutNumbers: map[string]uint64{},
		units: map[unitID]*modelUnit{},
	}
	if err := m.runUnits(steps); err != nil {
		return err
	}
	errs := slices.Concat(p.errs, m.checkRows())
	for _, x := range p.sim.edge.order {
		if x.saga {
			if err := m.checkSaga(x, steps[x.id]); err != nil {
				errs = append(errs, fmt.Errorf("saga %v: %w", x.id, err))
			}
		} else if id := (unitID{txn: x.id}); p.reported(id, nil) != nil && m.units[id] == nil {
			errs = append(errs, fmt.Errorf("%v has a result, but has not run", x.id))
		}
	}
	return errors.Join(errs...)
}

// runUnits runs the units that have a result in the serial order. steps holds the steps of each saga.
func (m *serialModel) runUnits(steps map[txn.ID][]*rkcyv1.Step) error {
	p := m.programs
	order := slices.DeleteFunc(p.serialOrder(), func(x *execution) bool { return p.reported(x.unitID, steps) == nil })
	changes := map[attemptID][]committedChange{}
	for _, x := range order {
		changes[attemptID{x.txn, x.attempt}] = nil
	}
	for _, c := range p.changes {
		a := attemptID{txn.ID(c.GetTxnId()), c.GetAttempt()}
		if _, ok := changes[a]; !ok {
			return fmt.Errorf("the change of %s by attempt %d of %v belongs to no completed unit", c.at, a.number, a.id)
		}
		changes[a] = append(changes[a], c)
	}
	for _, x := range order {
		got, want := p.reported(x.unitID, steps), m.run(x)
		p.sim.say("model: %+v %s: %q, %v", x.unitID, txnstate.Describe(x.call), want.value, want.err)
		err := m.checkChanges(x, changes[attemptID{x.txn, x.attempt}])
		switch code := got.GetError().GetCode(); {
		case code == errcode.DeadlineExceeded: // the timeout of Await; see checkWait
		case (got.GetError() == nil) != (want.err == nil), !x.undo && !bytes.Equal(got.GetValue(), want.value),
			want.err != nil && x.call.GetFunction() == "" && code != txn.CodeOf(want.err):
			//nolint:errorlint // the error may be nil
			err = fmt.Errorf("its result is %v, but the model returns %q, %v", got, want.value, want.err)
		}
		if err != nil {
			return fmt.Errorf("%v, step %d, attempt %d, %s: %w", x.txn, x.position+1, x.attempt, txnstate.Describe(x.call), err)
		}
		kind := cmp.Or(x.call.GetFunction(), x.call.GetCommand())
		if p.sim.edge.txns[x.txn].saga {
			kind = "step " + kind
		}
		if want.err != nil {
			kind += " failed"
		}
		p.seen[kind]++
	}
	return nil
}

var errSagaAborted = errors.New("the platform has aborted the saga")

func sameCall(a, b *rkcyv1.Step) bool {
	return txnstate.SameInstance(a, b) && a.GetCommand() == b.GetCommand() && a.GetFunction() == b.GetFunction() &&
		bytes.Equal(a.GetPayload(), b.GetPayload())
}

// modelSaga runs the function of a saga against the results of its steps, which runUnits has verified.
type modelSaga struct {
	*serialModel
	tx *modelTx
	// steps lists the steps that the response reports, and calls those that the function has made in the model.
	steps, calls []*rkcyv1.Step
	// index is the position of the saga's last unit in the serial order.
	index int
	errs  []error
}

// checkSaga verifies that a saga has made the calls of its function in order and, if it has failed, has undone them in
// reverse order.
func (m *serialModel) checkSaga(x *simTxn, steps []*rkcyv1.Step) error {
	p, r := m.programs, x.response
	s := &modelSaga{serialModel: m, tx: &modelTx{id: x.id, saga: true}, steps: steps, index: -1}
	s.tx.run = s.call
	for _, e := range p.executions {
		if e.txn == x.id {
			s.tx.version = e.sagaVersion
		}
	}
	value, err := s.tx.invoke(p.versions[1][sagaName], x.payload)
	switch {
	case len(s.calls) < len(steps) && steps[len(s.calls)].GetResult() != nil:
		//nolint:errorlint // the error may be nil
		return fmt.Errorf("it has run step %d, but the model ends before that with %v", len(s.calls)+1, err)
	case r.GetError() == nil && (err != nil || !bytes.Equal(value, r.GetValue())):
		//nolint:errorlint // the error may be nil
		return fmt.Errorf("it has returned %q, but the model returns %q, %v", r.GetValue(), value, err)
	case isProgramError(r.GetError()) && (err == nil || errors.Is(err, errSagaAborted) && s.calls[len(s.calls)-1].GetCommand() != "Pay"):
		return fmt.Errorf("it has failed with %v, but the model returns %v", r.GetError(), err) //nolint:errorlint // the error may be nil
	}
	for i, call := range slices.Backward(s.calls[:min(len(s.calls), len(steps))]) {
		s.checkUndo(i, call, r.GetError() != nil)
	}
	p.seen["saga"]++
	if r.GetError() != nil {
		p.seen["saga failed"]++
	}
	return errors.Join(s.errs...)
}

func (s *modelSaga) report(position int, format string, args ...any) {
	s.errs = append(s.errs, fmt.Errorf("step %d, %s, %s", position+1, txnstate.Describe(s.calls[position]), fmt.Sprintf(format, args...)))
}

// next verifies that a unit has made a call, after the saga's earlier units. It returns nil otherwise.
func (s *modelSaga) next(id unitID, call *rkcyv1.Step) *modelUnit {
	u := s.units[id]
	if u == nil || !sameCall(u.call, call) || u.index <= s.index {
		s.report(id.position, "has not run %s, or not in order", txnstate.Describe(call))
		return nil
	}
	s.index = u.index
	return u
}

func (s *modelSaga) call(call *rkcyv1.Step, ready func([]byte) bool) ([]byte, error) {
	i := len(s.calls)
	s.calls = append(s.calls, call)
	var step *rkcyv1.Step
	if i < len(s.steps) {
		step = s.steps[i]
	}
	result := step.GetResult()
	aborted := result == nil || result.GetUncertain() && result.GetError() == nil
	switch {
	case step != nil && (!sameCall(call, step) || call.GetWait().GetDurationMs() != step.GetWait().GetDurationMs()):
		s.report(i, "is %v in the response", step)
		aborted = true
	case aborted:
	case call.GetCommand() == "Pay":
		s.programs.seen["step Pay"]++
	case call.GetWait() != nil:
		aborted = !s.checkWait(i, ready)
	default:
		s.next(unitID{txn: s.tx.id, position: i}, call)
	}
	if aborted {
		s.tx.stopped = errSagaAborted
		return nil, errSagaAborted
	}
	if result.GetError() != nil {
		return nil, txnstate.ErrorFromProto(result.GetError())
	}
	return result.GetValue(), nil
}

// checkWait checks a step that sleeps or awaits an instance. It returns false if the saga was aborted while it waited.
func (s *modelSaga) checkWait(i int, ready func([]byte) bool) bool {
	result, untilMs := s.steps[i].GetResult(), s.steps[i].GetWait().GetUntilMs()
	timeout := result.GetError().GetCode() == errcode.DeadlineExceeded
	if (ready == nil || timeout) && result.GetTimeMs() < untilMs {
		s.report(i, "has ended %d ms early", untilMs-result.GetTimeMs())
	}
	if ready == nil {
		s.programs.seen["step sleep"]++
		return true
	}
	u := s.next(unitID{txn: s.tx.id, position: i}, s.calls[i])
	// Without outages, a saga that is woken reads its instance long before its timeout.
	punctual := s.calls[i].GetWait().GetDurationMs() == longWait.Milliseconds() && !s.programs.sim.env.outages
	switch {
	case u == nil:
		return false
	case u.err != nil || !ready(u.value):
		s.programs.seen["timeout"]++
		return timeout
	case timeout || punctual && u.timeMs >= untilMs && u.changedMs < untilMs-longWait.Milliseconds()/2:
		s.report(i, "has missed a signal")
	case u.changedMs > untilMs-s.calls[i].GetWait().GetDurationMs():
		s.programs.seen["signal"]++
	}
	return true
}

// checkUndo verifies that a step was compensated if and only if that was necessary.
func (s *modelSaga) checkUndo(i int, call *rkcyv1.Step, failed bool) {
	result := s.steps[i].GetResult()
	succeeded := result != nil && result.GetError() == nil
	want := call.GetCompensation() != "" && (failed && succeeded || result.GetUncertain())
	if result.GetUndone() != want {
		s.report(i, "was undone: %v, want %v", !want, want)
	}
	if call.GetCommand() == "Pay" {
		var p *simPayment
		n := len(slices.DeleteFunc(slices.Clone(s.calls[:i+1]), func(c *rkcyv1.Step) bool { return c.GetCommand() != "Pay" }))
		for key, made := range s.programs.sim.provider.payments {
			if made.by == s.tx.id && strings.HasSuffix(key, fmt.Sprint(".Pay.", n)) {
				p = made
			}
		}
		if paid := p != nil && p.paid && !p.refunded; paid != (succeeded && !failed) {
			s.report(i, "has the result %v, but the payment is %+v", result, p)
		}
		return
	}
	undo := &rkcyv1.Step{Concern: call.GetConcern(), Key: call.GetKey(), Command: call.GetCompensation(), Payload: call.GetPayload()}
	if call.GetFunction() != "" {
		undo.Function, undo.Command = undo.GetCommand(), ""
	}
	if want {
		s.next(unitID{s.tx.id, i, true}, undo)
	}
}
