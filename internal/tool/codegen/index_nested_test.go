package codegen_test

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

// rideWith writes shop.proto, in which the Concern Ride has the given options, and returns its directory.
func rideWith(t *testing.T, options string) string {
	t.Helper()
	dir := t.TempDir()
	source := header + `
message Ride {
  option (rkcy.v1.concern) = {` + options + `};
  string id = 1 [(rkcy.v1.field).key = true];
  Place from = 2;
  Place to = 3;
  repeated Place stops = 4;
  Place home = 5 [(rkcy.v1.field).sensitive = true];
  Place seen = 6 [(rkcy.v1.field).transient = true];
  Driver driver = 7;
}
message Place { string town = 1; int32 latitude = 2; repeated string tags = 3; }
message Driver {
  option (rkcy.v1.concern) = {visibility: {public: true, owner: "id", shows: ""}};
  string id = 1 [(rkcy.v1.field).key = true];
  int32 pay = 2;
}`
	if err := os.WriteFile(filepath.Join(dir, "shop.proto"), []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}
	return dir
}

// generatedGo returns the Go code for shop.proto in dir.
func generatedGo(t *testing.T, dir string) string {
	t.Helper()
	files, err := generate(t, dir, "shop.proto")
	if err != nil {
		t.Fatal(err)
	}
	return files[slices.IndexFunc(files, func(f compile.File) bool { return strings.HasSuffix(f.Name, ".rkcy.go") })].Content
}

func TestIndexNamesNestedFields(t *testing.T) {
	dir := rideWith(t, `index: {name: "near", by: "from.town", order: ["from.latitude", "to.latitude desc"]}
index: {name: "other", by: "to.town", order: ["from.latitude", "to.latitude desc"]}`)
	if code := generatedGo(t, dir); !strings.Contains(code, "Near(fromTown *string) concern.Range[string, *Ride, int32]") {
		t.Errorf("the method of the index has another signature:\n%s", code)
	}
	request, err := compile.Compile(t.Context(), []string{dir}, "shop.proto")
	if err != nil {
		t.Fatal(err)
	}
	files, err := protodesc.NewFiles(&descriptorpb.FileDescriptorSet{File: request.GetProtoFile()})
	if err != nil {
		t.Fatal(err)
	}
	file, _ := files.FindFileByPath("shop.proto")
	desc := file.Messages().ByName(protoreflect.Name("Ride"))
	ride := func(text string) proto.Message {
		m := dynamicpb.NewMessage(desc)
		if err := prototext.Unmarshal([]byte(text), m); err != nil {
			t.Fatal(err)
		}
		return m
	}
	near, err := pgtype.NewSecondaryIndex(desc, 0)
	if err != nil {
		t.Fatal(err)
	}

	for text, town := range map[string]*string{``: nil, `from {}`: new(""), `from {town: "Ulm"} to {town: "Bonn"}`: new("Ulm")} {
		if got, want := near.Value(ride(text)), near.ValueOf(town); got != want {
			t.Errorf("{%s} is in the list %s, want %s", text, got, want)
		}
	}
	ascending := []string{``, `from {latitude: -1}`, `from {} to {latitude: 9}`, `from {} to {latitude: 1}`, `from {latitude: 2}`}
	from, to, err := near.Bounds("<=", int32(0))
	if err != nil {
		t.Fatal(err)
	}
	for i, text := range ascending {
		key := near.Order(ride(text))
		if i > 0 && bytes.Compare(near.Order(ride(ascending[i-1])), key) >= 0 {
			t.Errorf("{%s} does not sort after {%s}", text, ascending[i-1])
		}
		if got, want := bytes.Compare(from, key) <= 0 && bytes.Compare(key, to) < 0, i >= 1 && i <= 3; got != want {
			t.Errorf("{%s} is at most 0: %v, want %v", text, got, want)
		}
	}
	// A visibility rule judges a list by its top-level fields.
	if got := near.Inputs("Ulm"); len(got) != 3 || got[0].Field != "from" || got[0].Value != "" || got[2].Field != "to" {
		t.Errorf("the inputs are %v", got)
	}
	if other, err := pgtype.NewSecondaryIndex(desc, 1); err != nil || other.Layout() == near.Layout() {
		t.Errorf("an index on another parent has the same layout, %s (%v)", near.Layout(), err)
	}
}

func TestInvalidNestedIndexFieldsAreRejected(t *testing.T) {
	for field, want := range map[string]string{
		"from.latitud":   `Place has no field "latitud"`,
		"from.tags":      "from.tags cannot be indexed",
		"stops.latitude": "stops is not a message",
		"home.latitude":  "home.latitude is sensitive",
		"seen.latitude":  "seen.latitude is transient",
		"driver.pay":     "driver.pay is within a Driver, which has a visibility rule",
	} {
		_, err := generate(t, rideWith(t, `index: {name: "x", order: "`+field+`"}`), "shop.proto")
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %s", field, err, want)
		}
	}
}
