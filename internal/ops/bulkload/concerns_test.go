package bulkload

import (
	"encoding/json"
	"fmt"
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
	_ "google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

const labFile = `name: "lab/shop.proto" package: "lab" syntax: "proto3" dependency: "rkcy/v1/options.proto"
dependency: "google/protobuf/timestamp.proto" dependency: "google/protobuf/wrappers.proto"
enum_type { name: "Kind" value { name: "KIND_UNSPECIFIED" number: 0 } value { name: "BOOK" number: 1 }
	value { name: "KIND_HAND_TOOL" number: 2 } }
enum_type { name: "Grade" value { name: "GRADE_UNSPECIFIED" number: 0 } value { name: "GRADE_2" number: 1 }
	value { name: "GRADE_A" number: 2 } value { name: "GRADE_3" number: 3 } value { name: "GRADE_10_12" number: 4 } }
message_type { name: "Address" field { name: "city" number: 1 type: TYPE_STRING } }
message_type { name: "Item"
	field { name: "id" number: 1 type: TYPE_STRING options { [rkcy.v1.field] { key: true } } }
	field { name: "name" number: 2 type: TYPE_STRING }
	field { name: "qty" number: 3 type: TYPE_INT64 }
	field { name: "price" number: 4 type: TYPE_STRING options { [rkcy.v1.field] { column { type: "numeric(12,2)" } } } }
	field { name: "born" number: 5 type: TYPE_STRING options { [rkcy.v1.field] { column { type: "date" } } } } }
message_type { name: "Thing" oneof_decl { name: "size" } oneof_decl { name: "_rate" } oneof_decl { name: "_day" }
	oneof_decl { name: "_opens" } oneof_decl { name: "_extra" } oneof_decl { name: "_state" } oneof_decl { name: "_note" }
	field { name: "id" number: 1 type: TYPE_STRING options { [rkcy.v1.field] { key: true } } }
	field { name: "full_name" number: 2 type: TYPE_STRING }
	field { name: "rank" number: 3 type: TYPE_INT32 }
	field { name: "weight" number: 4 type: TYPE_DOUBLE }
	field { name: "active" number: 5 type: TYPE_BOOL }
	field { name: "kind" number: 6 type: TYPE_ENUM type_name: ".lab.Kind" }
	field { name: "seen" number: 7 type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp" }
	field { name: "tags" number: 8 type: TYPE_STRING label: LABEL_REPEATED }
	field { name: "address" number: 9 type: TYPE_MESSAGE type_name: ".lab.Address" }
	field { name: "blob" number: 10 type: TYPE_BYTES }
	field { name: "stock" number: 11 type: TYPE_MESSAGE type_name: ".google.protobuf.Int32Value" }
	field { name: "small" number: 12 type: TYPE_BOOL oneof_index: 0 }
	field { name: "large" number: 13 type: TYPE_BOOL oneof_index: 0 }
	field { name: "rate" number: 14 type: TYPE_STRING oneof_index: 1 proto3_optional: true
		options { [rkcy.v1.field] { column { type: "numeric" } } } }
	field { name: "day" number: 15 type: TYPE_STRING oneof_index: 2 proto3_optional: true
		options { [rkcy.v1.field] { column { name: "sold_on" type: "date" } } } }
	field { name: "opens" number: 16 type: TYPE_STRING oneof_index: 3 proto3_optional: true
		options { [rkcy.v1.field] { column { type: "time without time zone" } } } }
	field { name: "extra" number: 17 type: TYPE_STRING oneof_index: 4 proto3_optional: true
		options { [rkcy.v1.field] { column { type: "jsonb" } } } }
	field { name: "state" number: 18 type: TYPE_STRING oneof_index: 5 proto3_optional: true
		options { [rkcy.v1.field] { column { type: "public.state" labels: "in_stock" labels: "sold" labels: "B-" } } } }
	field { name: "grade" number: 19 type: TYPE_ENUM type_name: ".lab.Grade" }
	field { name: "note" number: 20 type: TYPE_STRING oneof_index: 6 proto3_optional: true } }
message_type { name: "Ticket"
	field { name: "id" number: 1 type: TYPE_STRING
		options { [rkcy.v1.field] { key: true column { name: "queue" } column { name: "number" type: "bigint" } } } } }
message_type { name: "Person"
	field { name: "id" number: 1 type: TYPE_STRING options { [rkcy.v1.field] { key: true } } }
	field { name: "boss" number: 2 type: TYPE_STRING } }`

// labConcern returns the Concern of a message in labFile.
func labConcern(t *testing.T, name protoreflect.Name) rkcyimpl.Concern {
	t.Helper()
	declared := &descriptorpb.FileDescriptorProto{}
	if err := prototext.Unmarshal([]byte(labFile), declared); err != nil {
		t.Fatal(err)
	}
	file, err := protodesc.NewFile(declared, protoregistry.GlobalFiles)
	if err != nil {
		t.Fatal(err)
	}
	message := file.Messages().ByName(name)
	getter := func(field protoreflect.Name) func(proto.Message) string {
		return func(m proto.Message) string { return m.ProtoReflect().Get(message.Fields().ByName(field)).String() }
	}
	c := rkcyimpl.Concern{
		Name: strings.ToLower(string(name)), New: func() proto.Message { return dynamicpb.NewMessage(message) },
		KeyOf: getter("id"), Fit: pgtype.Fit(dynamicpb.NewMessage(message)),
	}
	if name == "Person" {
		c.References = []rkcyimpl.Reference{{Concern: c.Name, Key: getter("boss")}}
	}
	return c
}

// describe returns the rows of a file as JSON with sorted names, or its errors.
func describe(t *testing.T, c rkcyimpl.Concern, format Format, content string) string {
	t.Helper()
	var out []string
	file, err := Read(c, []byte(content), format, func(line int, err error) { out = append(out, fmt.Sprintf("line %d: %v", line, err)) })
	if err != nil {
		return strings.Join(append(out, err.Error()), "\n")
	}
	for _, r := range file.rows {
		instance := c.New()
		if err := proto.Unmarshal(r.value, instance); err != nil {
			t.Fatal(err)
		}
		var tree any
		if err := json.Unmarshal([]byte(protojson.MarshalOptions{UseProtoNames: true}.Format(instance)), &tree); err != nil {
			t.Fatal(err)
		}
		text, _ := json.Marshal(tree)
		out = append(out, string(text))
	}
	return strings.Join(out, "\n")
}
