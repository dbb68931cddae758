package sensitive_test

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/bufbuild/protocompile"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const patientFile = `
syntax = "proto3";
package lab.txn;
import "rkcy/v1/options.proto";
import "google/protobuf/any.proto";
import "google/protobuf/wrappers.proto";
message Patient {
  string id = 1;
  string tax_number = 2 [(rkcy.v1.field).sensitive = true];
  string phone = 3 [debug_redact = true];
  Visit last = 4;
  repeated Visit visits = 5;
  map<string, Visit> by_name = 6;
  map<string, string> notes = 7 [(rkcy.v1.field).sensitive = true];
  google.protobuf.Any extra = 8;
  google.protobuf.StringValue wrapped = 9;
  oneof how { int64 account = 10 [(rkcy.v1.field).sensitive = true]; string cash = 11; }
}
message Visit {
  string at = 1;
  bytes scan = 2 [(rkcy.v1.field).sensitive = true];
}
message Plain { Plain self = 1; string id = 2; }
`

var patientTypes = sync.OnceValues(func() (protoreflect.FileDescriptor, error) {
	compiler := protocompile.Compiler{Resolver: protocompile.CompositeResolver{
		&protocompile.SourceResolver{Accessor: protocompile.SourceAccessorFromMap(map[string]string{"lab/txn/patient.proto": patientFile})},
		protocompile.ResolverFunc(func(path string) (protocompile.SearchResult, error) {
			desc, err := protoregistry.GlobalFiles.FindFileByPath(path)
			return protocompile.SearchResult{Desc: desc}, err
		}),
	}}
	files, err := compiler.Compile(context.Background(), "lab/txn/patient.proto")
	if err != nil {
		return nil, err
	}
	raw, err := proto.Marshal(protodesc.ToFileDescriptorProto(files[0]))
	if err != nil {
		return nil, err
	}
	file := &descriptorpb.FileDescriptorProto{}
	if err := proto.Unmarshal(raw, file); err != nil {
		return nil, err
	}
	return protodesc.NewFile(file, protoregistry.GlobalFiles)
})

func patient(t *testing.T, text string) proto.Message {
	t.Helper()
	file, err := patientTypes()
	if err != nil {
		t.Fatal(err)
	}
	m := dynamicpb.NewMessage(file.Messages().ByName("Patient"))
	if err := protojson.Unmarshal([]byte(text), m); err != nil {
		t.Fatal(err)
	}
	return m
}

func TestMasked(t *testing.T) {
	m := patient(t, `{"id":"p1","tax_number":"S1","phone":"S2","last":{"at":"monday","scan":"UzM="},
		"visits":[{"at":"tuesday"},{"at":"friday","scan":"UzQ="}],"by_name":{"x":{"at":"june","scan":"UzU="}},"notes":{"S6":"S7"},
		"extra":{"@type":"type.googleapis.com/google.protobuf.StringValue","value":"open"},"wrapped":"open too","account":"8888"}`)
	tree, err := sensitive.Masked(m)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := json.Marshal(tree)
	if err != nil {
		t.Fatal(err)
	}
	const want = `{"account":"(masked)","by_name":{"x":{"at":"june","scan":"(masked)"}},` +
		`"extra":{"@type":"type.googleapis.com/google.protobuf.StringValue","value":"open"},` +
		`"id":"p1","last":{"at":"monday","scan":"(masked)"},"notes":"(masked)","phone":"(masked)","tax_number":"(masked)",` +
		`"visits":[{"at":"tuesday"},{"at":"friday","scan":"(masked)"}],"wrapped":"open too"}`
	if string(raw) != want {
		t.Errorf("got  %s\nwant %s", raw, want)
	}
	for _, verb := range []string{"%v", "%+v", "%#v", "%s"} {
		if text := fmt.Sprintf(verb, tree); strings.Contains(text, "S1") || strings.Contains(text, "sum") {
			t.Errorf("%s: %s", verb, text)
		}
	}
	all, err := sensitive.Revealed(m)
	if err != nil {
		t.Fatal(err)
	}
	if raw, err = json.Marshal(all); err != nil || !strings.Contains(string(raw), `"tax_number":"S1"`) {
		t.Errorf("revealed: %s %v", raw, err)
	}
}

// Masks reveal whether a value has changed.
func TestMasksOfDifferentValuesDiffer(t *testing.T) {
	number := func(text string) any {
		tree, err := sensitive.Masked(patient(t, text))
		if err != nil {
			t.Fatal(err)
		}
		return tree.(map[string]any)["tax_number"]
	}
	if one := number(`{"tax_number":"1"}`); one != number(`{"tax_number":"1","id":"x"}`) || one == number(`{"tax_number":"2"}`) {
		t.Error("masks must be equal exactly if their values are")
	}
}

// An Any of an unknown type cannot be inspected, so it is not shown.
func TestMaskedUnknownAny(t *testing.T) {
	m := patient(t, `{"id":"p1"}`)
	fields := m.ProtoReflect().Descriptor().Fields()
	extra := m.ProtoReflect().Mutable(fields.ByName("extra")).Message()
	extra.Set(extra.Descriptor().Fields().ByName("type_url"), protoreflect.ValueOfString("type.googleapis.com/no.Such"))
	if tree, err := sensitive.Masked(m); err == nil {
		t.Errorf("got %v", tree)
	}
}

func TestHasSensitive(t *testing.T) {
	file, err := patientTypes()
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[protoreflect.Name]bool{"Patient": true, "Visit": true, "Plain": false} {
		if got := sensitive.Has(file.Messages().ByName(name)); got != want {
			t.Errorf("%s: %v", name, got)
		}
	}
	if sensitive.Has((&rkcyv1.Visit{}).ProtoReflect().Descriptor()) {
		t.Error("Has reports a sensitive field in Visit")
	}
}

func TestPasswordGoesByName(t *testing.T) {
	for name, want := range map[string]bool{
		"password": true, "new_password": true, "encryption_passphrase": true, "unhashed_password": true,
		"password_hash": false, "hashed_password": false, "encrypted_password": false,
	} {
		field := &descriptorpb.FieldDescriptorProto{
			Name: &name, Number: new(int32(1)), Type: descriptorpb.FieldDescriptorProto_TYPE_STRING.Enum(),
		}
		file, err := protodesc.NewFile(&descriptorpb.FileDescriptorProto{
			Name:        new("a.proto"),
			MessageType: []*descriptorpb.DescriptorProto{{Name: new("M"), Field: []*descriptorpb.FieldDescriptorProto{field}}},
		}, nil)
		if err != nil {
			t.Fatal(err)
		}
		if got := sensitive.Password(file.Messages().Get(0).Fields().Get(0)); got != want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
