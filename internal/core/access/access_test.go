package access_test

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/guarded"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func user(name, tenant string) txn.Caller {
	return txn.Caller{ID: "jwt:" + name, Name: name, Tenant: tenant, EndUser: true}
}

func TestLevel(t *testing.T) {
	const none, shared, full = access.None, access.Shared, access.Full
	always := func(level access.Level) func(txn.Caller, proto.Message) access.Level {
		return func(txn.Caller, proto.Message) access.Level { return level }
	}
	owner := []string{"author"}
	callers := [4]txn.Caller{user("alice", "north"), user("bob", "north"), user("alice", "south"), user("", "")}
	for i, c := range []struct {
		rule      *rkcyv1.Visibility
		predicate func(txn.Caller, proto.Message) access.Level
		// want is indexed like callers.
		want [4]access.Level
		// unowned is the level of the last caller for an instance with empty fields.
		unowned access.Level
	}{
		{&rkcyv1.Visibility{Public: true}, nil, [4]access.Level{shared, shared, shared, shared}, shared},
		{&rkcyv1.Visibility{Owner: owner}, nil, [4]access.Level{full, none, full, none}, none},
		{&rkcyv1.Visibility{Owner: owner, Public: true}, nil, [4]access.Level{full, shared, full, shared}, shared},
		{&rkcyv1.Visibility{Tenant: "realm"}, nil, [4]access.Level{shared, shared, none, none}, none},
		{&rkcyv1.Visibility{Owner: owner, Tenant: "realm"}, nil, [4]access.Level{full, none, none, none}, none},
		{&rkcyv1.Visibility{Owner: owner, Tenant: "realm", Public: true}, nil, [4]access.Level{full, shared, none, none}, none},
		{&rkcyv1.Visibility{Custom: true}, always(full), [4]access.Level{full, full, full, full}, full},
		{&rkcyv1.Visibility{Custom: true, Owner: owner}, always(full), [4]access.Level{full, none, full, none}, none},
		{&rkcyv1.Visibility{Custom: true, Owner: owner}, always(shared), [4]access.Level{shared, none, shared, none}, none},
		{&rkcyv1.Visibility{Custom: true, Tenant: "realm"}, always(full), [4]access.Level{shared, shared, none, none}, none},
		{&rkcyv1.Visibility{Custom: true}, always(full + 1), [4]access.Level{}, none},
		{&rkcyv1.Visibility{Custom: true}, func(txn.Caller, proto.Message) access.Level { panic("on purpose") }, [4]access.Level{}, none},
	} {
		def := guarded.NewDiary(nil)
		def.Visibility, def.Level = c.rule, c.predicate
		rule, err := access.NewRule(def)
		if err != nil {
			t.Fatal(err)
		}
		instance := &guarded.Diary{Author: "alice", Realm: "north"}
		for j, caller := range callers {
			if got := rule.Level(caller, instance); got != c.want[j] {
				t.Errorf("case %d, %+v: level %d, want %d", i, caller, got, c.want[j])
			}
			isWriter := c.want[j] == full && rule.MayWrite(caller, full) && !rule.NeedsRole(caller, instance)
			if rule.OwnershipSuffices(caller.Name, instance) && !isWriter {
				t.Errorf("case %d, %+v: ownership must not suffice", i, caller)
			}
		}
		if got := rule.Level(callers[3], &guarded.Diary{}); got != c.unowned {
			t.Errorf("case %d: level %d for empty values, want %d", i, got, c.unowned)
		}
		if got := rule.Level(txn.Caller{ID: "key:ops", Name: "ops"}, instance); got != full {
			t.Errorf("case %d: staff have level %d", i, got)
		}
	}
}

func TestPredicateMustMatchTheRule(t *testing.T) {
	missing, ignored := guarded.NewDiary(nil), guarded.NewVault(nil)
	missing.Visibility = &rkcyv1.Visibility{Custom: true}
	ignored.Level = func(txn.Caller, proto.Message) concern.Level { return concern.None }
	if _, err := access.NewRules(missing, ignored); err == nil || !strings.Contains(err.Error(), "no Level function") ||
		!strings.Contains(err.Error(), "would be ignored") {
		t.Error(err)
	}
}

func pack(t testing.TB, m proto.Message) *anypb.Any {
	t.Helper()
	out := &anypb.Any{}
	if err := anypb.MarshalFrom(out, m, proto.MarshalOptions{Deterministic: true}); err != nil {
		t.Fatal(err)
	}
	return out
}

func TestFilterFindsInstancesAtAnyDepth(t *testing.T) {
	rules, err := access.NewRules(guarded.NewDiary(nil), guarded.NewVault(nil)) // Hero and Club are governed by their options
	if err != nil {
		t.Fatal(err)
	}
	own, foreign := &guarded.Diary{Author: "bob", Realm: "north"}, &guarded.Diary{Author: "alice", Realm: "north", Text: "secret"}
	ownHero, hero, masked := &guarded.Hero{Owner: "bob", Gold: 1}, &guarded.Hero{Owner: "alice", Email: "secret"},
		&guarded.Hero{Owner: "alice"}
	newer := &guarded.Digest{Choice: &guarded.Digest_Club{Club: &guarded.Club{Listed: true}}, Heroes: []*guarded.Hero{hero}}
	newer.ProtoReflect().SetUnknown(protowire.AppendString(protowire.AppendTag(nil, 99, protowire.BytesType), "secret"))
	in := &guarded.Digest{
		Diary: foreign, Heroes: []*guarded.Hero{hero, ownHero}, Diaries: map[string]*guarded.Diary{"own": own, "secret": foreign},
		Choice: &guarded.Digest_Vault{Vault: &guarded.Vault{Id: "secret"}}, Totals: map[string]int64{"a": 1},
		Attachments: []*anypb.Any{pack(t, foreign), pack(t, pack(t, newer)), {TypeUrl: "example.com/Unknown", Value: []byte("secret")}},
	}
	want := &guarded.Digest{
		Heroes: []*guarded.Hero{masked, ownHero}, Diaries: map[string]*guarded.Diary{"own": own}, Totals: in.GetTotals(),
		Attachments: []*anypb.Any{pack(t, pack(t, &guarded.Digest{Heroes: []*guarded.Hero{masked}}))},
	}
	for _, c := range []struct{ in, want proto.Message }{
		{in, want},
		{&guarded.Digest{Next: in, Diary: own}, &guarded.Digest{Next: want, Diary: own}},
		{&guarded.Digest{Next: newer}, &guarded.Digest{Next: &guarded.Digest{Heroes: []*guarded.Hero{masked}}}},
		{foreign, &guarded.Diary{}},
		{hero, masked},
	} {
		before := proto.Clone(c.in)
		for _, rs := range []*access.Rules{rules, nil} {
			if got := rs.Filter(user("bob", "north"), c.in); !proto.Equal(got, c.want) {
				t.Errorf("got  %v\nwant %v", got, c.want)
			}
		}
		if !proto.Equal(c.in, before) {
			t.Errorf("Filter has modified its argument: %v", c.in)
		}
		if rules.Filter(txn.Caller{}, c.in) != c.in {
			t.Error("Filter has copied a message for staff")
		}
	}
}

func TestOnlyTheSubmitterSeesATransaction(t *testing.T) {
	alice, submitted := user("alice", "north"), &rkcyv1.Transaction{}
	txnstate.SetCaller(submitted, alice)
	response := txnstate.Success(&rkcyv1.Response{}, &rkcyv1.Visit{Txn: submitted}, nil)
	for c, want := range map[txn.Caller]bool{
		alice: true, {}: true, user("bob", "north"): false, user("alice", "south"): false, user("alicen", "orth"): false,
		{EndUser: true}: false,
	} {
		if access.SeesTransaction(c, submitted) != want || access.SeesResponse(c, response) != want {
			t.Errorf("%+v: want %v", c, want)
		}
	}
	if access.SeesTransaction(alice, nil) || access.SeesResponse(alice, &rkcyv1.Response{}) {
		t.Error("an end user sees a transaction without a caller")
	}
}

func BenchmarkFilter(b *testing.B) {
	rules, hero := &access.Rules{}, &guarded.Hero{Id: "h", Owner: "alice", Name: "Thora", Gold: 900}
	for name, c := range map[string]txn.Caller{"staff": {}, "owner": user("alice", ""), "outsider": user("bob", "")} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				rules.Filter(c, hero)
			}
		})
	}
}
