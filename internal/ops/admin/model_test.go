package admin

import (
	"encoding/json"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
)

// memberFile declares a message with a composite key, and with sensitive fields in every kind of place.
const memberFile = `name: "lab/member.proto" package: "lab" syntax: "proto3" dependency: "rkcy/v1/options.proto"
message_type { name: "Card"
	field { name: "label" number: 1 type: TYPE_STRING }
	field { name: "number" number: 2 type: TYPE_STRING options { debug_redact: true } } }
message_type { name: "Member" oneof_decl { name: "login" }
	field { name: "id" number: 1 type: TYPE_STRING
		options { [rkcy.v1.field] { key: true column { name: "org" } column { name: "user" } } } }
	field { name: "full_name" number: 2 type: TYPE_STRING }
	field { name: "points" number: 3 type: TYPE_INT64 }
	field { name: "active" number: 4 type: TYPE_BOOL }
	field { name: "hash" number: 5 type: TYPE_STRING options { [rkcy.v1.field] { sensitive: true } } }
	field { name: "card" number: 6 type: TYPE_MESSAGE type_name: ".lab.Card" }
	field { name: "cards" number: 7 type: TYPE_MESSAGE type_name: ".lab.Card" label: LABEL_REPEATED }
	field { name: "pin" number: 8 type: TYPE_INT32 oneof_index: 0 options { debug_redact: true } }
	field { name: "provider" number: 9 type: TYPE_STRING oneof_index: 0 } }`

func memberModel(t *testing.T) *Model {
	t.Helper()
	declared := &descriptorpb.FileDescriptorProto{}
	if err := prototext.Unmarshal([]byte(memberFile), declared); err != nil {
		t.Fatal(err)
	}
	file, err := protodesc.NewFile(declared, protoregistry.GlobalFiles)
	if err != nil {
		t.Fatal(err)
	}
	message, concern := file.Messages().ByName("Member"), "member"
	model, err := Types{Concerns: map[string]Messages{concern: {
		Instance: func() proto.Message { return dynamicpb.NewMessage(message) },
		KeyOf:    func(m proto.Message) string { return m.ProtoReflect().Get(message.Fields().ByName("id")).String() },
	}}}.Model(concern)
	if err != nil {
		t.Fatal(err)
	}
	return model
}

// compact returns the JSON form of m, with sorted names.
func compact(t *testing.T, m protoreflect.ProtoMessage) string {
	t.Helper()
	var tree any
	if err := json.Unmarshal([]byte(protojson.MarshalOptions{UseProtoNames: true}.Format(m)), &tree); err != nil {
		t.Fatal(err)
	}
	return canonical(tree)
}

func TestPatchKeepsSensitiveValues(t *testing.T) {
	model := memberModel(t)
	stored, _, err := model.Decode([]byte(`{"id": "acme/ann", "full_name": "Ann", "points": 3, "hash": "h", "pin": 1234,
		"card": {"label": "a", "number": "1"}, "cards": [{"label": "b", "number": "2"}, {"label": "c", "number": "3"}]}`))
	if err != nil {
		t.Fatal(err)
	}
	const (
		b, c = `{"label": "b", "number": "(masked)"}`, `{"label": "c", "number": "(masked)"}`
		lost = "would replace or remove the sensitive value of "
	)
	for _, test := range []struct {
		patch     string
		overwrite bool
		// want is the changed fields and their values, or a part of the error.
		want string
	}{
		{patch: `{"fullName": "Anne", "points": null}`, want: `full_name,points {"full_name":"Anne"}`},
		{patch: `{"card": {"label": "z"}}`, want: `card {"card":{"label":"z","number":"1"}}`},
		{ // everything that was shown comes back, with one change
			patch: `{"id": "acme/ann", "full_name": "Anne", "points": 3, "hash": "(masked)", "pin": "(masked)",
				"card": {"label": "a", "number": "(masked)"}, "cards": [` + b + `, ` + c + `]}`,
			want: `full_name {"full_name":"Anne"}`,
		},
		{patch: `{"hash": ""}`, want: lost + "hash"},
		{patch: `{"hash": null}`, want: lost + "hash"},
		{patch: `{"hash": "new"}`, want: lost + "hash"},
		{patch: `{"card": null}`, want: lost + "card.number"},
		{patch: `{"cards": [{"label": "b"}]}`, want: lost + "cards[0].number"},
		{patch: `{"pin": null, "provider": "x"}`, want: lost + "pin"},
		{patch: `{"provider": "x"}`, want: "oneof"},
		{patch: `{"hash": "new", "cards": []}`, overwrite: true, want: `hash,cards {"hash":"new"}`},
		// A mask cannot say whose value it stands for once its list has changed.
		{patch: `{"cards": [` + c + `]}`, want: lost + "cards[0].number"},
		{patch: `{"id": "acme/bob"}`, want: "the key cannot be changed"},
		{patch: `{"points": 3}`, want: "has these values already"},
		{patch: `{"pionts": null}`, want: `did you mean "points"`},
	} {
		var patch map[string]any
		if err := json.Unmarshal([]byte(test.patch), &patch); err != nil {
			t.Fatal(err)
		}
		changes, fields, err := model.patch(stored, patch, nil, test.overwrite)
		if err != nil {
			if !strings.Contains(err.Error(), test.want) {
				t.Errorf("%s: got %v, want %s", test.patch, err, test.want)
			}
		} else if got := strings.Join(fields, ",") + " " + compact(t, changes); got != test.want {
			t.Errorf("%s: got %s, want %s", test.patch, got, test.want)
		}
	}
}

func TestDecodeJoinsAndChecksKeys(t *testing.T) {
	model := memberModel(t)
	for object, want := range map[string]string{
		`{"id": "acme/ann"}`:                        `{"id":"acme/ann"}`,
		`{"org": 7, "user": "https://a/b"}`:         `{"id":"7/https:%2F%2Fa%2Fb"}`,
		`{"id": "a/b", "points": 9007199254740993}`: `{"id":"a/b","points":"9007199254740993"}`,
		`{"org": "acme"}`:                           "the key lacks its part user",
		`{"id": "a/b", "org": "acme", "user": "x"}`: "give either id or its parts, not both",
		`{"full_name": "Ann"}`:                      "the key is empty",
		`{"id": "a/b", "nam": "Ann"}`:               `unknown field "nam"`,
	} {
		instance, _, err := model.Decode([]byte(object))
		if err != nil && err.Error() != want || err == nil && compact(t, instance) != want {
			t.Errorf("%s: got %v, %v; want %s", object, instance, err, want)
		}
	}
}
