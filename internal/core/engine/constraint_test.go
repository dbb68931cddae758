package engine

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

func TestNormalize(t *testing.T) {
	for want, values := range map[string][]string{
		"zoe":        {"Zoe", "zoe", "ZOE ", "\u00a0zoe", "z\u200boe", "\uff3a\uff4f\uff45"},
		"zo\u00e9":   {"Zo\u00e9", "Zoe\u0301", "ZO\u00c9"},
		"strasse 1":  {"Stra\u00dfe  1", "STRASSE\t1", "stra\u1e9ee 1"},
		"\u03c3":     {"\u03a3", "\u03c2", "\u03c3"},
		"":           {""},
		" ":          {" "},
		"\u200b":     {"\u200b"},
		"zoe1":       {"zoe1"},
		"zo\u0435":   {"zo\u0435"}, // a Cyrillic letter is not folded to Latin
		"\U0001f600": {"\U0001f600", "\U0001f600\ufe0f"},
	} {
		for _, v := range values {
			if got := concern.Normalize(v); got != want || concern.Normalize(got) != got {
				t.Errorf("%+q became %+q, want %+q", v, got, want)
			}
		}
	}
}

func TestUniqueValues(t *testing.T) {
	type steps = []txn.TypedStep[*person]
	name := func(key, name string) txn.TypedStep[*person] { return create("parent", key, name, "") }
	cases := []struct {
		what  string
		steps steps
		code  errcode.Code
		taken string
	}{
		{"create", steps{name("p1", "anna")}, 0, "anna=p1"},
		{"create with a name that is taken", steps{name("p2", "anna")}, errcode.AlreadyExists, "anna=p1"},
		{"without a name", steps{name("p3", "")}, 0, "anna=p1"},
		{"another without a name", steps{name("p4", "")}, 0, "anna=p1"},
		{"another", steps{name("p2", "bert")}, 0, "anna=p1 bert=p2"},
		{"rename to a taken name", steps{rename("parent", "p2", "anna")}, errcode.AlreadyExists, "anna=p1 bert=p2"},
		{"to the same", steps{rename("parent", "p2", "bert")}, 0, "anna=p1 bert=p2"},
		{"another field", steps{do("parent", "p2", "Touch", &person{Payload: []byte("x")})}, 0, "anna=p1 bert=p2"},
		{"rename", steps{rename("parent", "p1", "carl")}, 0, "bert=p2 carl=p1"},
		{"rename to a freed name", steps{rename("parent", "p2", "anna")}, 0, "anna=p2 carl=p1"},
		{"delete", steps{remove("parent", "p2")}, 0, "carl=p1"},
		{"create with a freed name", steps{name("p2", "anna")}, 0, "anna=p2 carl=p1"},
		{"renamed and restored in one visit", steps{rename("parent", "p2", "dora"), rename("parent", "p2", "anna")}, 0, "anna=p2 carl=p1"},
		{"created and deleted in one visit", steps{name("p5", "anna"), remove("parent", "p5")}, 0, "anna=p2 carl=p1"},
		{"name cleared", steps{rename("parent", "p2", "")}, 0, "carl=p1"},
		{"name given", steps{rename("parent", "p2", "bert")}, 0, "bert=p2 carl=p1"},
		{"two of one name", steps{name("p6", "emil"), name("p7", "emil")}, errcode.AlreadyExists, "bert=p2 carl=p1"},
		{"one hands over to another", steps{remove("parent", "p2"), name("p8", "bert")}, 0, "bert=p8 carl=p1"},
		{"aborted by another step", steps{name("p9", "fritz"), remove("child", "nobody")}, errcode.NotFound, "bert=p8 carl=p1"},
		{"longest", steps{name("pa", strings.Repeat("n", txnlimit.MaxKeyBytes))}, 0,
			"bert=p8 carl=p1 " + strings.Repeat("n", txnlimit.MaxKeyBytes) + "=pa"},
		{"too long", steps{name("pb", strings.Repeat("n", txnlimit.MaxKeyBytes+1))}, errcode.InvalidArgument,
			"bert=p8 carl=p1 " + strings.Repeat("n", txnlimit.MaxKeyBytes) + "=pa"},
	}
	inBothLayouts(t, func(k *relationRig) {
		for _, c := range cases {
			k.run(c.code, c.steps...)
			k.taken(c.taken)
			k.free()
			if k.t.Failed() {
				k.t.Fatalf("after %q", c.what)
			}
		}
	})
}

// The error for a duplicate value names the constraint, and the rejected instance leaves no trace
// in memory, in the database or in the index.
func TestUniqueValueIsTaken(t *testing.T) {
	inBothLayouts(t, func(k *relationRig) {
		k.run(0, create("parent", "p1", "anna", ""))
		a := k.run(errcode.AlreadyExists, create("parent", "p2", "anna", ""))
		for detail, want := range map[string]string{
			errdetail.Constraint: "parent_name", errdetail.Field: "name", errdetail.Concern: "parent_name", errdetail.Key: "anna",
		} {
			if got := a.GetError().GetDetails()[detail]; got != want {
				k.t.Errorf("detail %s is %q, want %q", detail, got, want)
			}
		}
		if m := a.GetError().GetMessage(); !strings.Contains(m, `name "anna" is taken`) {
			k.t.Errorf("the message is %q", m)
		}
		if rec := k.part("parent").instances.Peek("p2"); rec != nil && rec.GetVersion() != 0 {
			k.t.Error("the rejected instance is in memory")
		}
		for _, r := range k.log[tpOfTopic("storage.parent")] {
			if string(r.Key) == "p2" {
				k.t.Error("the rejected instance is in the storage topic")
			}
		}
		k.taken("anna=p1")
		k.run(errcode.NotFound, do("parent", "p2", "Show", &person{}))
		k.free()
	})
}

// Exactly one of several concurrent transactions gets a unique value, in every interleaving.
func TestConcurrentUniqueValueHasOneWinner(t *testing.T) {
	for turn := range 27 {
		inBothLayouts(t, func(k *relationRig) {
			k.run(0, create("parent", "p9", "zoe", ""))
			ids := []txn.ID{k.submitSteps(create("parent", "p1", "anna", ""))}
			k.work(relationConcerns[turn%3], false)
			ids = append(ids, k.submitSteps(create("parent", "p2", "anna", "")))
			k.work(relationConcerns[turn/3%3], false)
			ids = append(ids, k.submitSteps(rename("parent", "p9", "anna")))
			k.work(relationConcerns[turn/9%3], false)
			k.rest()
			won := -1
			for i, id := range ids {
				switch a := k.response(id); {
				case a.GetError() == nil && won < 0:
					won = i
				case a.GetError() == nil:
					k.t.Errorf("%d and %d both have the name", won, i)
				case a.GetError().GetCode() != errcode.AlreadyExists:
					k.t.Errorf("%v", a.GetError())
				}
			}
			switch won {
			case 0, 1:
				k.taken(fmt.Sprintf("anna=p%d zoe=p9", won+1))
			case 2:
				k.taken("anna=p9")
			default:
				k.t.Error("no transaction got the name")
			}
			parents := 0
			for at := range k.database {
				if strings.HasPrefix(at, "parent/") {
					parents++
				}
			}
			if want := 2 - won/2; parents != want {
				k.t.Errorf("there are %d parents, want %d", parents, want)
			}
			k.free()
		})
	}
}

// A transaction that wait-die aborts restarts without its constraint steps, because the next
// attempt may see a different value.
func TestAddedStepsDoNotOutliveTheirAttempt(t *testing.T) {
	k := newRelationRig(t, false)
	k.run(0, create("parent", "p1", "anna", ""))
	k.run(0, create("parent", "p2", "bert", ""))
	// The older transaction locks the index entry of its old name. Its next visit is held back.
	k.run(0, create("child", "c1", "x", ""))
	older := k.submitSteps(do("parent_name", "anna", txn.CommandRead, &person{}), rename("child", "c1", "y"), rename("parent", "p1", "zoe"))
	k.work("parent_name", false)
	if k.part("parent_name").locks.Holders() != 1 {
		t.Fatal("the index entry is not locked")
	}
	next := k.holdBack("child")
	// The younger transaction locks p2 and needs that index entry, so it dies.
	younger := k.submitSteps(rename("parent", "p2", "anna"))
	k.rest()
	if got := k.engines["parent_name"].env.stats.Restarts; got != 1 {
		t.Fatalf("%d restarts, want 1", got)
	}
	// Before it restarts, p2 gets another name, which the second attempt has to release.
	k.run(0, rename("parent", "p2", "carl"))
	k.takeOver("parent_name")
	k.append(next)
	k.rest()
	k.ended(older, 0)
	a := k.ended(younger, 0)
	if a.GetAttempts() != 2 {
		t.Errorf("%d attempts, want 2", a.GetAttempts())
	}
	k.taken("anna=p2 zoe=p1")
	k.free()
}

// Constraint steps do not count toward MaxSteps.
func TestAddedStepsAreNotCalls(t *testing.T) {
	k := newRelationRig(t, false)
	k.run(0, create("parent", "p1", "anna", ""))
	id := k.submit(func(tx txn.Tx) (proto.Message, error) {
		for i := range txnlimit.MaxSteps/2 + 1 {
			txn.Call(tx, create("parent", fmt.Sprint("q", i), fmt.Sprint("n", i), ""))
		}
		return &list{}, nil
	})
	k.rest()
	k.ended(id, 0)
	k.run(errcode.AlreadyExists, create("parent", "p2", fmt.Sprint("n", txnlimit.MaxSteps/2), ""))
	k.free()
}

// fill sets every field of m, to a value derived from its name or number where the type allows.
func fill(m protoreflect.Message) {
	for i := range m.Descriptor().Fields().Len() {
		fd := m.Descriptor().Fields().Get(i)
		scalar := func() protoreflect.Value {
			switch fd.Kind() {
			case protoreflect.StringKind:
				return protoreflect.ValueOfString(string(fd.Name()))
			case protoreflect.BytesKind:
				return protoreflect.ValueOfBytes([]byte(fd.Name()))
			case protoreflect.BoolKind:
				return protoreflect.ValueOfBool(true)
			case protoreflect.EnumKind:
				return protoreflect.ValueOfEnum(1)
			case protoreflect.Int32Kind:
				return protoreflect.ValueOfInt32(int32(fd.Number()))
			case protoreflect.Uint32Kind:
				return protoreflect.ValueOfUint32(uint32(fd.Number()))
			case protoreflect.Int64Kind, protoreflect.Sfixed64Kind:
				return protoreflect.ValueOfInt64(int64(fd.Number()))
			default:
				return protoreflect.ValueOfUint64(uint64(fd.Number()))
			}
		}
		switch {
		case fd.IsMap() && fd.MapValue().Message() != nil: // a google.protobuf.Struct, which is recursive
			v := m.Mutable(fd).Map().NewValue()
			v.Message().Set(fd.MapValue().Message().Fields().ByName("string_value"), protoreflect.ValueOfString("v"))
			m.Mutable(fd).Map().Set(protoreflect.ValueOfString("k").MapKey(), v)
		case fd.IsMap():
			m.Mutable(fd).Map().Set(protoreflect.ValueOfString("k").MapKey(), protoreflect.ValueOfString("v"))
		case fd.IsList() && fd.Message() == m.Descriptor(): // an empty element ends the recursion
			m.Mutable(fd).List().AppendMutable()
		case fd.IsList() && fd.Message() != nil:
			fill(m.Mutable(fd).List().AppendMutable().Message())
		case fd.IsList():
			m.Mutable(fd).List().Append(scalar())
		case fd.Message() != nil:
			fill(m.Mutable(fd).Message())
		default:
			m.Set(fd, scalar())
		}
	}
}

// Unique values are checked when the function returns, so only the final state has to be valid.
func TestUniqueValuesAreCheckedAtReturn(t *testing.T) {
	inBothLayouts(t, func(k *relationRig) {
		k.run(0, create("parent", "p1", "anna", ""), create("parent", "p2", "bert", ""), create("child", "c1", "x", ""))
		hop := rename("child", "c1", "y")
		k.run(0, rename("parent", "p1", "bert"), rename("parent", "p2", "anna"))
		k.taken("anna=p2 bert=p1")
		k.run(0, rename("parent", "p1", "anna"), hop, rename("parent", "p2", "bert"))
		k.taken("anna=p1 bert=p2")
		k.run(0, create("parent", "p0", "anna", ""), hop, remove("parent", "p1")) // the value is used before it is free
		k.taken("anna=p0 bert=p2")
		k.run(0, rename("parent", "p0", "bert"), hop, rename("parent", "p0", "carl")) // a later visit replaces the constraint
		k.taken("bert=p2 carl=p0")
		k.run(0, rename("parent", "p0", "bert"), hop, rename("parent", "p0", "carl")) // a later visit removes it
		k.taken("bert=p2 carl=p0")

		// The violation is not the error of a call, so the function cannot handle it.
		id := k.submit(func(tx txn.Tx) (proto.Message, error) {
			_, _ = txn.Call(tx, rename("parent", "p0", "bert")).Get()
			return &list{}, nil
		})
		k.rest()
		k.ended(id, errcode.AlreadyExists)
		k.taken("bert=p2 carl=p0")
		k.free()
	})
}

// withReference makes the name of a child refer to a parent.
func (k *relationRig) withReference() {
	child := relationDefinitions()[1]
	child.References = []rkcyimpl.Reference{{Concern: "parent", Key: nameOf}}
	k.define(child)
}

func TestReferencesAreCheckedAtReturn(t *testing.T) {
	inBothLayouts(t, func(k *relationRig) {
		k.withReference()
		k.run(errcode.NotFound, create("child", "c1", "p1", ""))
		k.run(0, create("child", "c1", "p1", ""), create("parent", "p1", "", ""))
		k.run(errcode.NotFound, create("child", "c2", "p1", ""), remove("parent", "p1"))
		k.run(0, create("child", "c2", "nobody", ""), do("parent", "p1", "Show", &person{}), rename("child", "c2", "p1"))
		k.free()
	})
}

// A command that dies at a referenced instance is not a single read. Its restart must wait for its turn, or it would
// restart and die again without end.
func TestCommandThatDiesAtReferenceWaitsForItsTurn(t *testing.T) {
	k := newRelationRig(t, false)
	k.withReference()
	k.run(0, create("parent", "p1", "", ""), create("child", "c1", "", ""))
	reader := k.submitSteps(do("parent", "p1", "Show", &person{}), do("child", "c1", "Touch", &person{}))
	k.work("parent", false)
	next := k.holdBack("child")
	writer := k.submitSteps(do("parent", "p1", "Touch", &person{}))
	command := k.submitSteps(create("child", "c2", "p1", ""))
	k.rest()
	k.append(next)
	k.rest()
	k.ended(reader, 0)
	k.ended(writer, 0)
	if n := k.ended(command, 0).GetAttempts(); n != 2 {
		t.Errorf("%d attempts, want 2", n)
	}
	k.free()
}

// A saga's step commits together with its unique values, and the saga can handle a violation.
func TestSagaChangesUniqueValues(t *testing.T) {
	inBothLayouts(t, func(k *relationRig) {
		k.run(0, create("parent", "p1", "anna", ""))
		saga := func(last txn.TypedStep[*person]) body {
			return func(tx txn.Tx) (proto.Message, error) {
				if _, err := txn.Call(tx, create("parent", "p2", "anna", "")).Get(); txn.CodeOf(err) != errcode.AlreadyExists {
					return nil, err
				}
				return tied(create("parent", "p2", "bert", ""), remove("parent", "p1"), last)(tx)
			}
		}
		id := k.submitSaga(saga(remove("child", "nobody")))
		k.rest()
		k.ended(id, errcode.NotFound)
		k.taken("anna=p1")
		id = k.submitSaga(saga(create("parent", "p3", "anna", "")))
		k.rest()
		k.ended(id, 0)
		k.taken("anna=p3 bert=p2")
		k.free()
	})
}

// A compensation that fails at a unique index waits for its next try there, but must run in its own partition.
func TestCompensationIsRetriedAfterConstraintViolation(t *testing.T) {
	k := newRelationRig(t, false)
	k.run(0, create("parent", "p1", "anna", ""))
	id := k.submitSaga(func(tx txn.Tx) (proto.Message, error) {
		txn.Call(tx, remove("parent", "p1"))
		return nil, cmp.Or[error](tx.(txn.Saga).Sleep(time.Minute), txn.Errorf(errcode.PermissionDenied, "no"))
	})
	k.rest()
	k.run(0, create("parent", "p2", "anna", ""))
	for range 3 {
		k.advance(time.Minute)
		k.takeOver(k.concerns...)
	}
	if len(k.part("parent_name").timers.Of(id)) != 1 {
		t.Fatal("the compensation does not wait in the partition of the index")
	}
	k.run(0, rename("parent", "p2", "bert"))
	k.advance(time.Minute)
	k.ended(id, errcode.PermissionDenied)
	k.taken("anna=p1 bert=p2")
	k.free()
}

// A saga's step whose unique index cannot be loaded is likewise retried in its own partition.
func TestSagaStepIsRetriedAfterOutageAtIndex(t *testing.T) {
	k := newRelationRig(t, false)
	id := k.submitSaga(func(tx txn.Tx) (proto.Message, error) {
		if err := tx.(txn.Saga).Sleep(0); err != nil { // makes the saga accepted work
			return nil, err
		}
		return txn.Call(tx, create("parent", tx.NewKey(), "anna", "")).Get()
	})
	k.unavailable = true
	k.rest()
	if len(k.part("parent_name").timers.Of(id)) != 1 {
		t.Fatal("the step does not wait in the partition of the index")
	}
	k.unavailable = false
	k.advance(time.Minute)
	parent := &person{}
	k.must(proto.Unmarshal(k.ended(id, 0).GetValue(), parent))
	k.taken("anna=" + parent.GetKey())
	k.free()
}

// A stored value that is not valid UTF-8, as after a field's type has changed from bytes, never becomes a step's key.
func TestAddedStepWithInvalidKeyIsRefused(t *testing.T) {
	inBothLayouts(t, func(k *relationRig) {
		all, corrupt := relationDefinitions(), false
		all[0].Unique[0].Value = func(m proto.Message) string {
			if corrupt && nameOf(m) == "anna" {
				return "\xff"
			}
			return nameOf(m)
		}
		k.define(all[0])
		k.run(0, create("parent", "p1", "anna", ""))
		corrupt = true
		k.run(errcode.DataLoss, rename("parent", "p1", "bert"))
		k.run(errcode.DataLoss, remove("parent", "p1"), create("child", "c1", "carl", ""))
		corrupt = false
		k.taken("anna=p1")
		k.run(0, rename("parent", "p1", "bert"))
		k.free()
	})
}
