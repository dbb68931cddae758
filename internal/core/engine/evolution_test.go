package engine

import (
	"context"
	"testing"

	"github.com/bufbuild/protocompile"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// version models one version of a program. It defines the message type that both parents and
// children use.
type version struct {
	t    *testing.T
	desc protoreflect.MessageDescriptor
}

func newVersion(t *testing.T, fields string) version {
	t.Helper()
	compiler := protocompile.Compiler{Resolver: &protocompile.SourceResolver{Accessor: protocompile.SourceAccessorFromMap(map[string]string{
		"hero.proto": `syntax = "proto3"; message Hero { ` + fields + ` }`,
	})}}
	files, err := compiler.Compile(context.Background(), "hero.proto")
	if err != nil {
		t.Fatal(err)
	}
	return version{t, files[0].Messages().ByName("Hero")}
}

func (v version) message() proto.Message { return dynamicpb.NewMessage(v.desc) }

func (v version) get(m proto.Message, field protoreflect.Name) string {
	fd := v.desc.Fields().ByName(field)
	if fd == nil {
		return ""
	}
	return m.ProtoReflect().Get(fd).String()
}

func (v version) hero(fields ...string) proto.Message {
	m := dynamicpb.NewMessage(v.desc)
	for i := 0; i < len(fields); i += 2 {
		fd := v.desc.Fields().ByName(protoreflect.Name(fields[i]))
		if fd == nil {
			v.t.Fatalf("no field %s", fields[i])
		}
		m.Set(fd, protoreflect.ValueOfString(fields[i+1]))
	}
	return m
}

// definition returns a Concern whose command Set copies the populated fields of its payload to the
// instance.
func (v version) definition(name string) rkcyimpl.Concern {
	return rkcyimpl.Concern{
		Name: name, New: v.message, KeyOf: func(m proto.Message) string { return v.get(m, "id") },
		Commands: []rkcyimpl.Command{{
			Name: "Set", NewPayload: v.message, NewResult: v.message,
			Run: func(_ concern.Context, instance, payload proto.Message) (proto.Message, error) {
				payload.ProtoReflect().Range(func(fd protoreflect.FieldDescriptor, value protoreflect.Value) bool {
					instance.ProtoReflect().Set(fd, value)
					return true
				})
				return instance, nil
			},
		}},
	}
}

// rollOut replaces the program of every processor while transactions may be in flight.
func (k *relationRig) rollOut(v version) {
	k.t.Helper()
	for _, name := range []string{"parent", "child"} {
		set, err := datamodel.New(v.definition(name))
		k.must(err)
		s := *k.served["process."+name]
		s.Model = set
		k.served["process."+name] = &s
	}
	k.takeOver(relationConcerns...)
}

func (v version) step(concern, key, command string, payload proto.Message) txn.TypedStep[*dynamicpb.Message] {
	return rkcyimpl.NewStep(concern, key, command, 0, payload, func() *dynamicpb.Message { return dynamicpb.NewMessage(v.desc) })
}

// submitHeroes submits steps, which run in order of (Concern, key). The response is the result of the last.
func (k *relationRig) submitHeroes(steps ...txn.TypedStep[*dynamicpb.Message]) txn.ID {
	return k.submit(func(tx txn.Tx) (proto.Message, error) {
		var last txn.Future[*dynamicpb.Message]
		for _, s := range steps {
			last = txn.Call(tx, s)
		}
		return last.Get()
	})
}

// Fields are added to a Concern while transactions are in flight. The old and new programs read
// each other's data, and a rollback preserves the values of the new fields.
func TestFieldsAreAdded(t *testing.T) {
	before := newVersion(t, "string id = 1; string name = 2; string boss = 3;")
	after := newVersion(t, "string id = 1; string name = 2; string boss = 3; string rank = 4; repeated string medals = 5;")
	inBothLayouts(t, func(k *relationRig) {
		is := func(v version, concern, key string, fields ...string) {
			k.t.Helper()
			id := k.submitHeroes(v.step(concern, key, txn.CommandRead, v.message()))
			k.rest()
			got := v.message()
			k.must(proto.Unmarshal(k.ended(id, 0).GetValue(), got))
			for i := 0; i < len(fields); i += 2 {
				if have := v.get(got, protoreflect.Name(fields[i])); have != fields[i+1] {
					k.t.Errorf("%s %s: %s is %q, want %q", concern, key, fields[i], have, fields[i+1])
				}
			}
		}
		// slow starts a transaction, and leaves it unfinished while it holds the lock on the child.
		slow := func(v version, parent, child []string) txn.ID {
			id := k.submitHeroes(v.step("parent", "p1", "Set", v.hero(parent...)), v.step("child", "c1", "Set", v.hero(child...)))
			if !k.together {
				k.work("child", false)
				if k.part("child").locks.Holders() != 1 {
					k.t.Fatal("nothing is in flight")
				}
			}
			return id
		}
		k.rollOut(before)
		id := k.submitHeroes(before.step("parent", "p1", txn.CommandCreate, before.hero("id", "p1", "name", "anna")),
			before.step("child", "c1", txn.CommandCreate, before.hero("id", "c1", "name", "x", "boss", "p1")))
		k.rest()
		k.ended(id, 0)
		first := slow(before, []string{"name", "berta"}, []string{"name", "y"})

		k.rollOut(after)
		k.rest()
		k.ended(first, 0)
		is(after, "parent", "p1", "name", "berta", "rank", "")
		is(after, "child", "c1", "name", "y", "boss", "p1")
		id = k.submitHeroes(after.step("parent", "p1", "Set", after.hero("rank", "general")),
			after.step("child", "c1", "Set", after.hero("rank", "major")))
		k.rest()
		k.ended(id, 0)
		second := slow(after, []string{"name", "bea"}, []string{"name", "yy"})

		k.rollOut(before) // roll back with a transaction in flight
		k.rest()
		k.ended(second, 0)
		is(before, "parent", "p1", "name", "bea")
		is(before, "child", "c1", "name", "yy")
		id = k.submitHeroes(before.step("parent", "p1", "Set", before.hero("name", "carla")),
			before.step("child", "c1", "Set", before.hero("name", "z")))
		k.rest()
		k.ended(id, 0)
		is(before, "parent", "p1", "name", "carla")

		k.rollOut(after)
		is(after, "parent", "p1", "name", "carla", "rank", "general")
		is(after, "child", "c1", "name", "z", "rank", "major")
		k.free()
	})
}
