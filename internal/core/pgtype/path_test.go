package pgtype_test

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/awkward"
)

// The rules for private fields compare names, so a JSON name must not give a field a second one.
func TestPathOfResolvesJSONNames(t *testing.T) {
	md := awkward.File_awkward_awkward_proto.Messages().ByName("Place")
	for given, want := range map[string]string{
		"words": "tags", "address.condition": "address.state", "address.state": "address.state", "tags": "tags",
	} {
		got, err := pgtype.PathOf(md, given)
		same, _ := pgtype.PathOf(md, want)
		if err != nil || got.Name != want || got.SQL != same.SQL {
			t.Errorf("%s is %s (%s), %v; want %s (%s)", given, got.Name, got.SQL, err, want, same.SQL)
		}
	}
}

// lotMessage returns a message in a file with the given options. Two of its fields are named like keywords.
func lotMessage(t *testing.T, options string) protoreflect.MessageDescriptor {
	t.Helper()
	var source descriptorpb.FileDescriptorProto
	err := prototext.Unmarshal([]byte(`name: "lot.proto" syntax: "proto3" options {`+options+`} message_type {
		name: "Lot"
		field {name: "seller_name" number: 1 type: TYPE_STRING}
		field {name: "in" number: 2 type: TYPE_STRING}
		field {name: "not" number: 3 type: TYPE_STRING}
	}`), &source)
	if err != nil {
		t.Fatal(err)
	}
	file, err := protodesc.NewFile(&source, nil)
	if err != nil {
		t.Fatal(err)
	}
	return file.Messages().Get(0)
}

func TestUnknownFieldListsTheNamesOfTheAPI(t *testing.T) {
	place := awkward.File_awkward_awkward_proto.Messages().ByName("Place")
	for _, c := range []struct {
		message    protoreflect.MessageDescriptor
		path, want string
	}{
		{lotMessage(t, ""), "sellerNam", `(did you mean "seller_name"?); available fields: seller_name, in, not`},
		{
			lotMessage(t, "[rkcy.edge.v1.file] {camel_case: true}"), "sellerNam",
			`(did you mean "sellerName"?); available fields: sellerName, in, not`,
		},
		// The JSON name of region is "state", which in a path means the first field.
		{place, "address.x", "available fields: condition, region"},
	} {
		if _, err := pgtype.PathOf(c.message, c.path); !strings.HasSuffix(fmt.Sprint(err), c.want) {
			t.Errorf("%s: got %v, want %s", c.path, err, c.want)
		}
	}
}

func TestFilterExplainsKeywordsInLowerCase(t *testing.T) {
	place := awkward.File_awkward_awkward_proto.Messages().ByName("Place")
	for filter, keyword := range map[string]string{
		`id in ("a")`: "IN", `id NOT in ("a")`: "IN", `id not in ("a")`: "NOT", `not id = a`: "NOT", `not (id = a)`: "NOT",
		`id = a and id = b`: "AND", `(id = a And id = b)`: "AND", `id IN (a) or id = b`: "OR", `(id = a) or id = b`: "OR",
	} {
		if _, err := pgtype.ParseFilter(place, filter); !strings.HasSuffix(fmt.Sprint(err), "upper case; write "+keyword) {
			t.Errorf("%s: got %v, want the advice to write %s", filter, err, keyword)
		}
	}
	for _, filter := range []string{`not = and`, `NOT not IN (in, or) AND in NOT IN (not)`} {
		if _, err := pgtype.ParseFilter(lotMessage(t, ""), filter); err != nil {
			t.Errorf("%s: %v", filter, err)
		}
	}
}
