package engine

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file defines an application whose functions are random programs. The request of a function is the seed of
// its program. sim_workload_test.go submits the programs, and sim_model_test.go checks their outcomes.
//
// The instances of alpha and beta are items. In alpha, the name is unique, and an index lists each group by count. In
// beta, the name refers to an instance of alpha. Only keys that start with "v" are ever deleted by another
// transaction, so every compensation can succeed.

const (
	namesConcern  = "names"
	groupsConcern = "groups"

	programName = "sim.Program"
	queryName   = "sim.Query"
	undoName    = "sim.Undo"
	sagaName    = "sim.Saga"

	// longWait is a timeout that outlasts all faults.
	longWait = 3 * time.Minute
)

// item is an instance, or the argument of a command. It is stored as a list.
type item struct {
	key         string
	count       int
	group, name string
}

func (i item) list() *list {
	return &list{Value: []byte(i.key), Paths: []string{strconv.Itoa(i.count), i.group, i.name}}
}

func itemOf(m proto.Message) item {
	l := m.(*list)
	count, _ := strconv.Atoi(l.GetPaths()[0])
	return item{string(l.GetValue()), count, l.GetPaths()[1], l.GetPaths()[2]}
}

// itemDefinitions returns the Concerns of the application.
func (s *sim) itemDefinitions() []rkcyimpl.Concern {
	command := func(name string, run func(ctx concern.Context, i *item, arg item) error) rkcyimpl.Command {
		return rkcyimpl.Command{
			Name: name, NewPayload: enginetest.NewList, NewResult: enginetest.NewList,
			Run: func(ctx concern.Context, instance, payload proto.Message) (proto.Message, error) {
				i := itemOf(instance)
				err := run(ctx, &i, itemOf(payload))
				instance.(*list).Paths = i.list().GetPaths() // must have no effect if the command fails
				return instance, err
			},
		}
	}
	alpha := enginetest.ListDefinition("alpha")
	alpha.Commands = append(s.payments(),
		command("Add", func(_ concern.Context, i *item, arg item) error {
			i.count += arg.count
			if arg.count < 0 && i.count < 0 {
				return txn.Errorf(errcode.FailedPrecondition, "the count would be negative")
			}
			return nil
		}),
		command("Subtract", func(ctx concern.Context, i *item, arg item) error {
			i.count -= arg.count
			return s.rejectUndo(ctx.TxnID())
		}),
		command("Set", func(_ concern.Context, i *item, arg item) error {
			i.group, i.name = arg.group, arg.name
			return nil
		}))
	name := func(m proto.Message) string { return itemOf(m).name }
	beta := alpha
	beta.Name, beta.References = "beta", []rkcyimpl.Reference{{Concern: "alpha", Key: name}}
	alpha.Unique = []rkcyimpl.Unique{{Field: "name", Index: namesConcern, Value: name}}
	alpha.Indexes = []rkcyimpl.Index{{
		Name:  groupsConcern,
		Value: func(m proto.Message) string { return itemOf(m).group },
		Order: func(m proto.Message) []byte { return itemOf(m).order() },
	}}
	return []rkcyimpl.Concern{alpha, beta, datamodel.UniqueConcern(alpha.Unique[0]), datamodel.IndexConcern(alpha.Indexes[0], alpha)}
}

// order returns the sort key of an item. It is so long that a page has room for only two, so most lists are trees.
func (i item) order() []byte { return fmt.Appendf(nil, "%0800d", 1_000_000+i.count) }

// functionsOf returns the functions of version 0 or 1 of the application.
func (p *simPrograms) functionsOf(version int) txnfunc.Set {
	transaction := func(name string) txn.Function {
		f := txn.NewFunction(name, func(tx txn.Tx, in *list) (*list, error) {
			r := p.begin(tx, name, in)
			r.version = version
			return r.run(r.transactionOps(), r.transactionOp)
		})
		f.ReadOnly = name == queryName
		return f
	}
	saga := txn.NewSaga(sagaName, func(s txn.Saga, in *list) (*list, error) {
		r, counted := p.begin(s, sagaName, in), &countingSaga{Saga: s}
		r.tx = counted
		return r.run(r.sagaOps(s.Version()), func() error { return r.sagaOp(counted) })
	})
	saga.Version = version
	set, err := txnfunc.NewSet(transaction(programName), transaction(queryName), transaction(undoName), saga)
	p.sim.must(err)
	return set
}

// programRun is one run of a program. A program is a list of operations, each of which is determined by a seed.
type programRun struct {
	programs *simPrograms
	tx       txn.Tx
	name     string
	// position is the number of steps that precede the program, if a saga has called it.
	position int
	// model is true if the model runs the program.
	model bool
	// version is the version of the application. A saga uses its own version instead.
	version int
	// rng makes the choices of the current operation.
	rng *rand.Rand
	// sum is a hash of the results so far. Keys and branches depend on it, and it is the response.
	sum int
	// keys and numbers count the calls of NewKey and of Rand.
	keys, numbers int
}

// countingSaga counts the steps of a saga.
type countingSaga struct {
	txn.Saga
	steps int
}

func (s *countingSaga) Call(step txn.Step) txn.RawFuture {
	s.steps++
	return s.Saga.Call(step)
}

func (s *countingSaga) Sleep(d time.Duration) error {
	s.steps++
	return s.Saga.Sleep(d)
}

func (s *countingSaga) Await(read txn.Step, timeout time.Duration, ready func([]byte) bool) ([]byte, error) {
	s.steps++
	return s.Saga.Await(read, timeout, ready)
}

func (p *simPrograms) begin(tx txn.Tx, name string, in *list) *programRun {
	request := itemOf(in)
	seed, _ := strconv.ParseUint(request.key, 10, 64)
	_, model := tx.(*modelTx)
	return &programRun{
		programs: p, tx: tx, name: name, position: request.count, model: model,
		rng: rand.New(rand.NewPCG(seed, uint64(len(name)))),
	}
}

// invokeProgram returns the call of a program.
func invokeProgram(name string, seed uint64, position int) txn.TypedStep[*list] {
	f := txn.Function{Name: name, Saga: name == sagaName, ReadOnly: name == queryName}
	return txn.Invoke[*list](f, item{key: strconv.FormatUint(seed, 10), count: position}.list())
}

func (r *programRun) run(ops []uint64, op func() error) (*list, error) {
	for _, seed := range ops {
		r.rng = rand.New(rand.NewPCG(seed, 0))
		if err := op(); err != nil {
			return nil, err
		}
	}
	return item{count: r.sum}.list(), nil
}

func (r *programRun) ops() (ops []uint64) {
	for range 1 + r.rng.IntN(5) {
		ops = append(ops, r.rng.Uint64())
	}
	return ops
}

// transactionOps returns the operations of a transaction. Version 1 may add, remove or move one.
func (r *programRun) transactionOps() []uint64 {
	ops := r.ops()
	switch i, n := r.rng.IntN(len(ops)), r.rng.IntN(4); {
	case r.version == 0:
	case n == 0:
		return slices.Insert(ops, i, r.rng.Uint64())
	case n == 1:
		return slices.Delete(ops, i, i+1)
	case n == 2:
		ops[0], ops[i] = ops[i], ops[0]
	}
	return ops
}

// sagaOps returns the operations of a saga. One that has started with version 1 has one more.
func (r *programRun) sagaOps(version int) []uint64 {
	ops := r.ops()
	if version > 0 {
		return slices.Insert(ops, r.rng.IntN(len(ops)), r.rng.Uint64())
	}
	return ops
}

func (r *programRun) mix(n int) { r.sum = (r.sum*31 + n&0xffff + 1) % 1_000_003 }

// pick returns a number below n that depends on the results so far.
func (r *programRun) pick(n int) int { return (r.sum + r.rng.IntN(n)) % n }

// get waits for a result, and mixes it into the sum.
func (r *programRun) get(f txn.Future[*list]) error {
	var err error
	for range 1 + r.rng.IntN(2) {
		var l *list
		l, err = f.Get()
		r.mix(hashOf(l))
		scribble(l)
	}
	return err
}

// scribble overwrites a message that the program owns. That must affect no instance and no other result.
func scribble(l *list) {
	for i := range l.GetPaths() {
		l.Paths[i] = "-1"
	}
	clear(l.GetValue())
}

func hashOf(l *list) (hash int) {
	for _, c := range strings.Join(l.GetPaths(), ",") {
		hash = (hash*131 + int(c)) & 0xffff
	}
	return hash
}

func (r *programRun) newKey() string {
	r.keys++
	return r.programs.stable(r, "key", r.keys, r.tx.NewKey())
}

func (r *programRun) random() int {
	r.numbers++
	n, _ := strconv.Atoi(r.programs.stable(r, "number", r.numbers, strconv.Itoa(r.tx.Rand().IntN(1000))))
	return n
}

func (r *programRun) concern() string { return simConcerns[r.rng.IntN(2)] }

// permanent returns the key of an instance that always exists.
func (r *programRun) permanent() string { return r.programs.sim.key(r.pick(r.programs.sim.edge.keys)) }

// volatile returns the key of an instance that transactions create and delete.
func (r *programRun) volatile() string { return fmt.Sprint("v", r.pick(2)) }

func (r *programRun) key() string {
	if r.rng.IntN(4) == 0 {
		return r.volatile()
	}
	return r.permanent()
}

func (r *programRun) group() string { return fmt.Sprint("g", r.pick(2)) }

// item returns a random value for an instance.
func (r *programRun) item(concern, key string) item {
	i := item{key: key, count: r.rng.IntN(10), group: r.group()}
	switch {
	case r.rng.IntN(2) == 0:
	case concern == "alpha":
		i.name = fmt.Sprint("n", r.pick(5))
	default:
		i.name = r.key()
	}
	return i
}

func itemStep(concern, command string, arg item) txn.TypedStep[*list] {
	access := rkcyv1.Access_ACCESS_WRITE
	if command == txn.CommandRead {
		access = rkcyv1.Access_ACCESS_READ
	}
	return rkcyimpl.NewStep(concern, arg.key, command, access, arg.list(), func() *list { return &list{} })
}

func (r *programRun) call(concern, command string, arg item) txn.Future[*list] {
	step := itemStep(concern, command, arg)
	defer scribble(step.Payload.(*list))
	return txn.Call(r.tx, step)
}

func (r *programRun) read(concern, key string) txn.Future[*list] {
	return r.call(concern, txn.CommandRead, item{key: key})
}

func (r *programRun) add(concern, key string) txn.Future[*list] {
	return txn.Call(r.tx, itemStep(concern, "Add", item{key: key, count: r.rng.IntN(12) - 5}).CompensatedBy("Subtract"))
}

// scan returns some keys of a group, and mixes them into the sum.
func (r *programRun) scan(group string) []string {
	in := &rkcyv1.IndexScan{Limit: []uint32{100, 1, 2}[r.rng.Uint32N(3)], Descending: r.rng.IntN(2) == 0}
	found, _ := txn.Call(r.tx, indextree.Scan(groupsConcern, group, in)).Get()
	r.mix(hashOf(&list{Paths: found.GetKeys()}))
	return found.GetKeys()
}

// transactionOp runs one operation of a transaction. Many of them swallow every error, even that of a suspended run.
func (r *programRun) transactionOp() error {
	c, n := r.concern(), r.rng.IntN(15)
	switch r.name {
	case queryName:
		n %= 3
	case undoName:
		n %= 6
	}
	switch n {
	case 0: // independent calls
		a, b := r.read(c, r.key()), r.read(r.concern(), r.key())
		_, _ = r.get(b), r.get(a)
	case 1:
		if keys := r.scan(r.group()); len(keys) > 0 {
			_ = r.get(r.read("alpha", keys[0]))
		}
	case 2:
		r.mix(r.random())
	case 3: // upgrade a shared lock
		if key := r.key(); r.get(r.read(c, key)) == nil && r.pick(4) > 0 {
			_ = r.get(r.add(c, key))
		}
	case 4:
		for i := 0; i < 3 && r.get(r.add(c, r.key())) != nil; i++ {
			c = r.concern()
		}
	case 5:
		r.rangeOverMap()
	case 6: // ignore the error
		r.add(c, r.permanent())
	case 7:
		return r.get(r.add(c, r.key()))
	default:
		return r.structuralOp(c, n-8)
	}
	return nil
}

// structuralOp runs an operation that involves constraints or the index.
func (r *programRun) structuralOp(c string, n int) error {
	switch n {
	case 0:
		r.call(c, txn.CommandCreate, r.item(c, r.newKey()))
	case 1:
		if key := r.volatile(); r.get(r.call(c, txn.CommandDelete, item{key: key})) != nil || r.pick(3) == 0 {
			r.call(c, txn.CommandCreate, r.item(c, key))
		}
	case 2:
		r.call(c, "Set", r.item(c, r.permanent()))
	case 3: // swap two unique values
		first, second := r.read("alpha", r.permanent()), r.read("alpha", r.key())
		a, _ := first.Get()
		if b, err := second.Get(); err == nil && a != nil {
			x, y := itemOf(a), itemOf(b)
			x.name, y.name = y.name, x.name
			r.call("alpha", "Set", x)
			r.call("alpha", "Set", y)
		}
	case 4: // a scan must see a call that has not been awaited
		i := r.item("alpha", r.permanent())
		if r.rng.IntN(2) < r.version { // the same calls in another order
			r.scan(i.group)
			r.call("alpha", "Set", i)
		} else {
			r.call("alpha", "Set", i)
			r.scan(i.group)
		}
	case 5: // a decision that a phantom would invalidate
		if keys := r.scan(r.group()); len(keys) > 0 {
			r.call("alpha", "Set", item{key: keys[0], group: r.group()})
		}
	default:
		if r.pick(3) == 0 {
			return txn.Errorf(errcode.FailedPrecondition, "the program fails on purpose")
		}
	}
	return nil
}

// rangeOverMap calls several instances in an order that differs from run to run. It does not use a real map,
// because a seed must be repeatable.
func (r *programRun) rangeOverMap() {
	steps := []txn.TypedStep[*list]{
		itemStep("alpha", "Add", item{key: r.permanent(), count: 1}),
		itemStep("beta", "Add", item{key: r.permanent(), count: 2}),
	}
	wait, sum := r.rng.IntN(2) == 0, 0
	if wait {
		steps = append(steps, itemStep(r.concern(), "Add", item{key: r.volatile(), count: -1}))
	}
	r.programs.rotations++
	first := r.programs.rotations // other programs may run while this one waits
	for i := range steps {
		if f := txn.Call(r.tx, steps[(first+i)%len(steps)]); wait {
			l, _ := f.Get()
			sum += hashOf(l)
		}
	}
	r.mix(sum)
}

// sagaOp runs one operation of a saga.
func (r *programRun) sagaOp(s *countingSaga) error {
	var f txn.Future[*list]
	switch c, n := r.concern(), r.rng.IntN(13); {
	case n < 3:
		f = r.add(c, r.permanent())
	case n < 7:
		f = txn.Call(s, invokeProgram(programName, r.rng.Uint64()+uint64(r.sum), s.steps).CompensatedBy(undoName))
	case n == 7 && r.programs.recoverAt == 0: // a recovery forgets payments
		f = txn.Call(s, rkcyimpl.AsExternal(itemStep(c, "Pay", item{key: r.permanent()}).CompensatedBy("Refund")))
	case n == 8:
		f = txn.Call(s, itemStep(c, "Set", r.item(c, r.key())).WithoutCompensation())
	case n == 9: // the key of the group is new, until the first step has used it
		i := r.item("alpha", r.newKey())
		i.group = r.newKey()
		if err := r.get(r.call("alpha", txn.CommandCreate, i)); err != nil {
			return err
		}
		f = r.add(c, r.permanent())
		r.scan(i.group)
	case n == 10:
		return s.Sleep(time.Duration(r.rng.IntN(500)) * time.Millisecond)
	default:
		r.await(s, c)
		return nil
	}
	switch r.rng.IntN(6) {
	case 0, 1: // queue the next call
	case 2:
		return r.get(f)
	case 3:
		_ = r.get(f)
		return txn.Errorf(errcode.FailedPrecondition, "the saga fails on purpose")
	default:
		_ = r.get(f)
	}
	return nil
}

// await waits for an instance, which other programs change at random.
func (r *programRun) await(s txn.Saga, concern string) {
	timeout, residue := time.Duration(r.rng.IntN(1000))*time.Millisecond, r.rng.IntN(3)
	if r.rng.IntN(2) == 0 {
		timeout = longWait
	}
	l, _ := txn.Await(s, itemStep(concern, txn.CommandRead, item{key: r.key()}), timeout, func(l *list) bool {
		return (itemOf(l).count-residue)%3 == 0
	})
	r.mix(hashOf(l))
}
