package admin

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// sensitiveMessage returns a message type with a plain field, id, and a sensitive field, code.
func sensitiveMessage(t *testing.T) protoreflect.MessageDescriptor {
	t.Helper()
	text, one := descriptorpb.FieldDescriptorProto_TYPE_STRING.Enum(), descriptorpb.FieldDescriptorProto_LABEL_OPTIONAL.Enum()
	sensitive := &descriptorpb.FieldOptions{}
	proto.SetExtension(sensitive, rkcyv1.E_Field, &rkcyv1.FieldOptions{Sensitive: true})
	file, err := protodesc.NewFile(&descriptorpb.FileDescriptorProto{
		Name: proto.String("lab/proto"), Package: proto.String("lab"), Syntax: proto.String("proto3"),
		Dependency: []string{rkcyv1.File_rkcy_v1_options_proto.Path()},
		MessageType: []*descriptorpb.DescriptorProto{{Name: proto.String("Thing"), Field: []*descriptorpb.FieldDescriptorProto{
			{Name: proto.String("id"), Number: proto.Int32(1), Type: text, Label: one},
			{Name: proto.String("code"), Number: proto.Int32(2), Type: text, Label: one, Options: sensitive},
		}}},
	}, protoregistry.GlobalFiles)
	if err != nil {
		t.Fatal(err)
	}
	return file.Messages().Get(0)
}

func TestSensitiveFieldsAreMasked(t *testing.T) {
	d := sensitiveMessage(t)
	thing := func() proto.Message { return dynamicpb.NewMessage(d) }
	types := Types{
		Concerns:  map[string]Messages{"thing": {Instance: thing}},
		Functions: txnfunc.Set{"Make": {NewInput: thing, NewResult: thing}},
	}
	value := func(code string) *rkcyv1.Instance {
		m := dynamicpb.NewMessage(d)
		m.Set(d.Fields().ByName("id"), protoreflect.ValueOfString("t1"))
		m.Set(d.Fields().ByName("code"), protoreflect.ValueOfString(code))
		raw, err := proto.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		return &rkcyv1.Instance{Version: 1, Value: raw}
	}
	shown := func(v any) string {
		raw, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		return string(raw)
	}
	before, after := types.Value("thing", value("4711")), types.Value("thing", value("4712"))
	if text := shown(before); strings.Contains(text, "4711") || !strings.Contains(text, `"id":"t1"`) ||
		!strings.Contains(text, "(masked)") {
		t.Errorf("value %s", text)
	}
	if text := shown(types.Revealed().Value("thing", value("4711"))); !strings.Contains(text, "4711") {
		t.Errorf("revealed %s", text)
	}
	// A diff shows that the field changed, but not its values.
	if changes := Changes(before, after); len(changes) != 1 || changes[0] != `value.code: "(masked)" instead of "(masked)"` {
		t.Errorf("changes %q", changes)
	}
	if changes := Changes(before, types.Value("thing", value("4711"))); len(changes) != 0 {
		t.Errorf("no changes %q", changes)
	}
	// Undecodable bytes are masked, because they may contain sensitive values.
	broken := &rkcyv1.Instance{Version: 1, Value: []byte("\x0a\xff4711")}
	if text := shown(types.Value("thing", broken)); strings.Contains(text, "NDcxMQ") ||
		strings.Contains(text, "base64") || !strings.Contains(text, "(masked)") {
		t.Errorf("undecodable %s", text)
	}
	if text := shown(types.Revealed().Value("thing", broken)); !strings.Contains(text, "base64") {
		t.Errorf("undecodable, revealed %s", text)
	}
	// Messages of unknown type are masked too: results without their steps, and payloads of unknown
	// commands.
	names := topology.NewNames(&rkcyv1.PlatformConfig{
		Name: "p", Environment: "e", Concerns: []*rkcyv1.ConcernConfig{{Name: "thing", Generation: 1}},
	})
	secret := value("4711").GetValue()
	response := &rkcyv1.Response{Value: secret}
	asked, err := proto.Marshal(&rkcyv1.Transaction{Call: &rkcyv1.Step{Concern: "thing", Command: "New", Payload: secret}})
	if err != nil {
		t.Fatal(err)
	}
	for name, r := range map[string]struct {
		topic string
		m     proto.Message
	}{
		"response":        {names.ResponseTopic(), response},
		"its transaction": {names.ResponseTopic(), &rkcyv1.Response{Txn: asked}},
		"idempotency key": {names.StateTopic("thing"), &rkcyv1.StateRecord{
			Kind: &rkcyv1.StateRecord_IdempotencyRecord{IdempotencyRecord: &rkcyv1.IdempotencyRecord{Key: "k", Outcome: response}},
		}},
		// The check of the database asks processors for whole instances.
		"cached instance": {names.ResponseTopic(), &rkcyv1.Response{Cached: []*rkcyv1.CachedInstance{{Value: secret}}}},
		"deferred message": {names.StateTopic("thing"), &rkcyv1.StateRecord{
			Kind: &rkcyv1.StateRecord_Deferred{Deferred: &rkcyv1.Deferred{Value: secret}},
		}},
		// With the rest of the request, a short value could be found by trying them all.
		"hash of a request": {names.StateTopic("thing"), &rkcyv1.StateRecord{
			Kind: &rkcyv1.StateRecord_IdempotencyRecord{IdempotencyRecord: &rkcyv1.IdempotencyRecord{Fingerprint: secret}},
		}},
		"unreadable dead letter": {names.DeadLetterTopic("thing"), &rkcyv1.DeadLetter{Value: broken.GetValue()}},
		"unknown command": {names.ProcessTopic("thing"), &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: &rkcyv1.Visit{
			Txn: &rkcyv1.Transaction{Call: &rkcyv1.Step{Concern: "thing", Command: "New", Payload: secret}},
		}}}},
	} {
		value, err := proto.Marshal(r.m)
		if err != nil {
			t.Fatal(err)
		}
		read := func(types Types) string {
			return shown(NewDecoder(types).Decode(logrecord.Record{
				Topic: r.topic, Key: []byte("i"), Value: value,
			}).GetRecord().AsInterface())
		}
		if text := read(types); strings.Contains(text, "base64") || !strings.Contains(text, "(masked)") {
			t.Errorf("%s: %s", name, text)
		}
		if revealed, all := read(types.Revealed()), read(Types{}); !strings.Contains(revealed, "base64") || revealed != all {
			t.Errorf("%s, revealed: %s, without types: %s", name, revealed, all)
		}
	}
	damaged := NewDecoder(types).Decode(logrecord.Record{Topic: names.ProcessTopic("thing"), Value: broken.GetValue()})
	if text := shown(damaged.GetRecord().AsInterface()); text != `"(masked)"` {
		t.Errorf("a damaged record: %s", text)
	}
	// So are the request, the response and the calls of a function, and the steps within a fixed list.
	id := txn.NewID()
	call := &rkcyv1.Step{Function: "Make", Payload: secret}
	create := marshal(t, &rkcyv1.StepList{
		Steps: []*rkcyv1.Step{
			{Concern: "thing", Command: txn.CommandCreate, Payload: secret, Result: &rkcyv1.StepResult{Value: secret}},
		},
	})
	for name, r := range map[string]struct {
		topic string
		m     proto.Message
	}{
		"request":  {names.ResponseTopic(), &rkcyv1.Response{Txn: marshal(t, &rkcyv1.Transaction{Call: call})}},
		"response": {names.ResponseTopic(), &rkcyv1.Response{Function: "Make", Value: secret}},
		"calls":    {names.ResponseTopic(), &rkcyv1.Response{Function: "Make", Calls: create}},
		"list": {names.ResponseTopic(), &rkcyv1.Response{
			Txn: marshal(t, &rkcyv1.Transaction{Call: &rkcyv1.Step{Function: txnfunc.ListName, Payload: create}}),
		}},
		"dead letter": {names.DeadLetterTopic("thing"), &rkcyv1.DeadLetter{TxnId: id[:], Value: marshal(t, call)}},
	} {
		read := func(types Types) string {
			return shown(NewDecoder(types).Decode(logrecord.Record{Topic: r.topic, Value: marshal(t, r.m)}).GetRecord().AsInterface())
		}
		if text := read(types); strings.Contains(text, "4711") || strings.Contains(text, "base64") ||
			!strings.Contains(text, `{"code":"(masked)","id":"t1"}`) {
			t.Errorf("%s: %s", name, text)
		}
		if text := read(types.Revealed()); !strings.Contains(text, `"code":"4711"`) {
			t.Errorf("%s, revealed: %s", name, text)
		}
	}
	if payload, result := types.Describe(&rkcyv1.Step{
		Function: "Make", Payload: secret, Result: &rkcyv1.StepResult{Value: secret},
	}); payload != `{"code":"(masked)","id":"t1"}` || result != payload {
		t.Errorf("Describe = %s, %s", payload, result)
	}
}

// A search by Concern finds only the transactions that have called one of these commands.
func TestCommandsIncludeAllBuiltInOnes(t *testing.T) {
	for _, name := range []string{txn.CommandUpsert, txn.CommandEnsure, txn.CommandSchedule, txn.CommandCancel} {
		if got := types().commands("thing"); !slices.Contains(got, name) {
			t.Errorf("%v lacks %s", got, name)
		}
	}
}
