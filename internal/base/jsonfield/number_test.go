package jsonfield_test

import (
	"encoding/json"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/internal/base/jsonfield"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/kinds"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/nested"
)

// Only numbers that would be rounded are rejected, and the error names the field.
func TestCheck(t *testing.T) {
	tree, all := (&nested.Tree{}).ProtoReflect().Descriptor(), (&kinds.Everything{}).ProtoReflect().Descriptor()
	for text, want := range map[string]string{
		`{"value":9007199254740993}`: `field "value": 9007199254740993 would be rounded to 9007199254740992`,
		`{"value":{"a\"1":[1,{"b":-12345678901234567890}]}}`: "" +
			`field "value.a\"1.b": -12345678901234567890 would be rounded to -12345678901234567000`,
		`{"value":0.12345678901234567890}`: `field "value": 0.12345678901234567890 would be`,
		`{"value":1e-400}`:                 `field "value": 1e-400 would be rounded to 0`,
		`{"value":9007199254740992}`:       "",
		`{"value":"9007199254740993"}`:     "",
		`{"value":[0.1,-0.5e-7,1.0000,0,-0,0.0,0e0,1e300,100000000000000000000,1.7976931348623157e308]}`: "",
		// Many programs print doubles with 17 digits, and JavaScript pads them with zeros.
		`{"value":[0.10000000000000001,123456789012345680000]}`:               "",
		`{"value":0.1000000000000000055511151231257827021181583404541015625}`: "",
	} {
		check(t, text, want, jsonfield.CheckNumbers([]byte(text), tree))
	}
	for text, want := range map[string]string{
		`{"aDouble":9007199254740993}`:             `field "aDouble": 9007199254740993 would be rounded to 9007199254740992`,
		`{"many_double":[1,9007199254740993]}`:     `field "many_double": 9007199254740993`,
		`{"a_double":3.14159265358979323846}`:      "", // a double field is expected to round fractions
		`{"a_float":16777217}`:                     `field "a_float": 16777217 would be rounded to 16777216, because a float has 24 bits`,
		`{"a_float":16777216,"an_int32":16777217}`: "",
		`{"an_int64":9007199254740993}`:            "",
		`{"a_string":"9007199254740993","x":1e99}`: "",
	} {
		check(t, text, want, jsonfield.CheckNumbers([]byte(text), all))
	}
}

// The same check applies to numbers in a path or query.
func TestCheckText(t *testing.T) {
	fields := (&kinds.Everything{}).ProtoReflect().Descriptor().Fields()
	for _, c := range [][3]string{
		{"a_double", "9007199254740993", `field "a_double": 9007199254740993 would be rounded to 9007199254740992`},
		{"a_double", "9007199254740992", ""},
		{"a_double", "-Infinity", ""},
		{"a_double", "0.12345678901234567890", ""},
		{"a_float", "-16777217", `field "a_float": -16777217 would be rounded to -16777216`},
		{"an_int64", "9007199254740993", ""},
	} {
		check(t, c[1], c[2], jsonfield.CheckText(fields.ByName(protoreflect.Name(c[0])), c[0], c[1]))
	}
}

func check(t *testing.T, text, want string, err error) {
	t.Helper()
	if want == "" && err != nil || want != "" && (err == nil || !strings.HasPrefix(err.Error(), want)) {
		t.Errorf("%s: %v, want %s", text, err, want)
	}
}

// The JSON form of any double is accepted.
func TestCheckAcceptsEveryDouble(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	md := (&structpb.Value{}).ProtoReflect().Descriptor()
	for range 20000 {
		f := math.Float64frombits(r.Uint64())
		if math.IsNaN(f) || math.IsInf(f, 0) {
			continue
		}
		one, err := protojson.Marshal(structpb.NewNumberValue(f))
		if err != nil {
			t.Fatal(err)
		}
		other, err := json.Marshal(f)
		if err != nil {
			t.Fatal(err)
		}
		for _, text := range [][]byte{one, other} {
			if err := jsonfield.CheckNumbers(text, md); err != nil {
				t.Fatalf("%s: %v", text, err)
			}
		}
	}
}
