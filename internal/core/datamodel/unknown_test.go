package datamodel

import (
	"strings"
	"testing"
	"time"

	"github.com/bufbuild/protocompile"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// heroParser returns a function that parses JSON into one version of a message. The arguments are its added fields.
func heroParser(t *testing.T, hero, item, member string) func(json string) proto.Message {
	t.Helper()
	compiler := protocompile.Compiler{Resolver: &protocompile.SourceResolver{Accessor: protocompile.SourceAccessorFromMap(map[string]string{
		"hero.proto": `syntax = "proto3"; message Item { string name = 1; ` + item +
			` } message Job { oneof kind { string smith = 1; ` + member + ` } }
			message Hero { string id = 1; Item worn = 2; repeated Item bag = 3; map<string, Item> lent = 4; Job job = 5; ` + hero + ` }`,
	})}}
	files, err := compiler.Compile(t.Context(), "hero.proto")
	if err != nil {
		t.Fatal(err)
	}
	return func(json string) proto.Message {
		m := dynamicpb.NewMessage(files[0].Messages().ByName("Hero"))
		if err := protojson.Unmarshal([]byte(`{"id":"h"`+json+`}`), m); err != nil {
			t.Fatal(err)
		}
		return m
	}
}

// A command that replaces an instance keeps the fields of a newer release, or fails.
func TestReplacementKeepsUnknownFields(t *testing.T) {
	older, newer := heroParser(t, "", "", ""), heroParser(t, "int64 gold = 6;", "int64 worth = 2;", "string miller = 2;")
	encode := func(m proto.Message) []byte {
		raw, err := proto.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		return raw
	}
	empty := func() proto.Message { return older("").ProtoReflect().New().Interface() }
	s, err := New(rkcyimpl.Concern{
		Name: "hero", New: empty,
		KeyOf: func(m proto.Message) string {
			return m.ProtoReflect().Get(m.ProtoReflect().Descriptor().Fields().ByNumber(protoreflect.FieldNumber(1))).String()
		},
		Commands: []rkcyimpl.Command{
			{
				Name: "Rebuild", NewPayload: empty, NewResult: empty,
				Run: func(_ concern.Context, _, in proto.Message) (proto.Message, error) { return in, nil },
			},
			{Name: "Reset", NewPayload: empty, NewResult: empty, Run: func(_ concern.Context, m, in proto.Message) (proto.Message, error) {
				proto.Reset(m)
				proto.Merge(m, in)
				return m, nil
			}},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	const forged = "forged" // the command must refuse its payload
	const byFunction, byNewer, pending = " by a function", " by a newer edge", " pending"
	ambiguous := []string{
		txn.CommandUpdate + byFunction, txn.CommandUpsert + byFunction, txn.CommandUpdate + byNewer, txn.CommandUpsert + byNewer,
		txn.CommandUpdate + byNewer + pending,
	}
	replacing := []string{txn.CommandUpdate, txn.CommandUpdate + pending, txn.CommandUpsert, "Rebuild"}
	for _, c := range []struct {
		commands         []string
		stored, in, want string // want is empty if the command must fail
	}{
		{append(replacing, "Reset"), `,"gold":5`, `,"worn":{}`, `,"worn":{},"gold":5`},
		{replacing, `,"worn":{"worth":5}`, `,"worn":{"name":"a"}`, `,"worn":{"name":"a","worth":5}`},
		{replacing, `,"lent":{"a":{"worth":5},"b":{"worth":6}}`, `,"lent":{"a":{}}`, `,"lent":{"a":{"worth":5}}`},
		{replacing, `,"lent":{"a":{"worth":5}}`, `,"lent":{"a":{},"c":{}}`, `,"lent":{"a":{"worth":5},"c":{}}`},
		{replacing, `,"lent":{"a":{"worth":5}}`, `,"lent":{"c":{"worth":5}}`, `,"lent":{"c":{"worth":5}}`},
		{append(replacing, "Reset"), `,"lent":{"a":{"worth":5}}`, `,"lent":{"c":{}}`, ""},
		{replacing, `,"bag":[{"name":"a","worth":5},{"name":"b","worth":6}]`, `,"bag":[{"name":"b"}]`, `,"bag":[{"name":"b","worth":6}]`},
		{replacing, `,"bag":[{"name":"a","worth":5}]`, `,"bag":[{"name":"b"},{"name":"a"}]`,
			`,"bag":[{"name":"b"},{"name":"a","worth":5}]`},
		{replacing, `,"bag":[{"name":"a","worth":5}]`, `,"bag":[{"name":"b"}]`, ""},
		{replacing, `,"job":{"miller":"a"}`, `,"job":{"smith":"b"}`, ""},
		{replacing, `,"gold":5,"worn":{"worth":6}`, `,"gold":5,"bag":[{"worth":6}]`, `,"gold":5,"bag":[{"worth":6}]`},
		// An item has moved, and a new one has taken its place.
		{replacing, `,"worn":{"worth":6}`, `,"worn":{"name":"a"},"bag":[{"worth":6}]`, ""},
		{replacing, `,"bag":[{"worth":6}]`, `,"worn":{"worth":6},"bag":[{}]`, ""},
		// One element was rebuilt, and the others were kept.
		{append(replacing, "Reset"), `,"bag":[{"worth":5},{"worth":6}]`, `,"bag":[{"name":"a"},{"worth":6}]`, ""},
		{replacing, `,"bag":[{"worth":5},{},{"worth":6}]`, `,"bag":[{},{"worth":6}]`, `,"bag":[{},{"worth":6}]`},
		{replacing, `,"bag":[{"worth":5}]`, `,"bag":[{"name":"a","worth":5},{}]`, `,"bag":[{"name":"a","worth":5},{}]`},
		{ambiguous, `,"gold":5`, `,"worn":{}`, ""}, // a newer release may have spent the gold
		{ambiguous, `,"worn":{"worth":5}`, `,"worn":{}`, ""},
		{ambiguous, `,"gold":5`, `,"gold":5,"worn":{}`, `,"gold":5,"worn":{}`},
		{[]string{"Reset"}, `,"worn":{"worth":5}`, `,"worn":{"name":"a"}`, ""},
		{replacing, `,"gold":5`, `,"gold":6`, forged},
		{replacing, `,"gold":5`, `,"worn":{"worth":5}`, forged},
	} {
		for _, name := range c.commands {
			in, sender := newer(c.in), older
			name, accepted := strings.CutSuffix(name, pending)
			if strings.HasSuffix(name, byNewer) {
				name, sender = strings.TrimSuffix(name, byNewer), newer
			}
			request := txn.Step{Concern: "hero", Key: "h", Command: name, Payload: rkcyimpl.UpdatePayload(sender(""), txn.AllFields)}
			if strings.HasSuffix(name, byFunction) {
				name, request = strings.TrimSuffix(name, byFunction), txn.Step{Function: "spend"}
			}
			origin, err := txnstate.NewTransaction(txn.NewID(), request, time.Now(), time.Now())
			if err != nil {
				t.Fatal(err)
			}
			origin.Accepted = accepted
			if name == txn.CommandUpdate || name == txn.CommandUpsert {
				in = &rkcyv1.UpdatePayload{Value: encode(in)}
			}
			stored := &rkcyv1.Instance{Value: encode(newer(c.stored)), Version: 1}
			var out modelapi.Effect
			if abort := s.byName[name].Execute(&modelapi.Call{
				Visit: &rkcyv1.Visit{Txn: origin}, Step: &rkcyv1.Step{Key: "h", Command: name, Payload: encode(in)},
				Instance: &modelapi.Copy{Committed: stored, Current: stored}, Limits: modelapi.Limits{Instance: 1000},
				Scratch: &txnstate.Scratch{},
			}, &out); abort != nil {
				t.Fatal(abort)
			}
			got := newer("")
			if err := proto.Unmarshal(out.Change.GetAfter().GetValue(), got); err != nil {
				t.Fatal(err)
			}
			code, fails := map[string]errcode.Code{"": errcode.Unimplemented, forged: errcode.InvalidArgument}[c.want]
			if fails && (out.Err == nil || out.Err.Code != code) || !fails && !proto.Equal(got, newer(c.want)) {
				t.Errorf("%s of %s by %s gave %v, %v; want %s", name, c.stored, c.in, got, out.Err, c.want)
			}
		}
	}
}

// An end user's update of all fields applies only to those that the processor knows, so it cannot clear a newer one.
func TestEndUserCannotKeepASpentField(t *testing.T) {
	older, newer := heroParser(t, "", "", ""), heroParser(t, "int64 gold = 6;", "", "")
	s, err := New(rkcyimpl.Concern{
		Name: "hero", New: func() proto.Message { return older("").ProtoReflect().New().Interface() },
		KeyOf: func(proto.Message) string { return "h" }, Visibility: &rkcyv1.Visibility{Owner: []string{"id"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		in    proto.Message
		fails bool
	}{{older(`,"worn":{}`), false}, {newer(`,"worn":{}`), true}} {
		origin, err := txnstate.NewTransaction(txn.NewID(), txn.Step{
			Concern: "hero", Key: "h", Command: txn.CommandUpdate, Payload: rkcyimpl.UpdatePayload(c.in, txn.AllFields), AsCaller: true,
		}, time.Now(), time.Now())
		if err != nil {
			t.Fatal(err)
		}
		origin.CallerName, origin.EndUser = "h", true
		stored := &rkcyv1.Instance{Version: 1}
		stored.Value, _ = proto.Marshal(newer(`,"gold":5`))
		var out modelapi.Effect
		if abort := s.byName[txn.CommandUpdate].Execute(&modelapi.Call{
			Visit: &rkcyv1.Visit{Txn: origin}, Step: origin.GetCall(), Instance: &modelapi.Copy{Committed: stored, Current: stored},
			Limits:  modelapi.Limits{Instance: 1000},
			Scratch: &txnstate.Scratch{},
		}, &out); abort != nil {
			t.Fatal(abort)
		}
		got := newer("")
		_ = proto.Unmarshal(out.Change.GetAfter().GetValue(), got) // compared below
		refused := out.Err != nil && out.Err.Code == errcode.Unimplemented
		if refused != c.fails || !refused && !proto.Equal(got, newer(`,"gold":5,"worn":{}`)) {
			t.Errorf("an update that should fail (%t) gave %v, %v", c.fails, got, out.Err)
		}
	}
}
