package apijson_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/base/codec/testdata/samplev1"
	"github.com/rocketcycle/rocketcycle/internal/base/jsonfield"
	"github.com/rocketcycle/rocketcycle/internal/core/apijson"
	"github.com/rocketcycle/rocketcycle/internal/testkit/random"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/kinds"
)

// decodesAlike checks that UnmarshalPlain either gives up or agrees with the slow way, and reports whether it has decoded data.
func decodesAlike(t *testing.T, data string, as protoreflect.MessageType) bool {
	t.Helper()
	got, want := as.New().Interface(), as.New().Interface()
	if !apijson.UnmarshalPlain([]byte(data), got) {
		return false
	}
	err := protojson.Unmarshal([]byte(data), want)
	if err == nil {
		err = jsonfield.CheckNumbers([]byte(data), as.Descriptor())
	}
	if err != nil || !proto.Equal(got, want) {
		t.Errorf("%s\ngot  %v\nwant %v, %v", data, got, want, err)
	}
	return true
}

// oddValues are tried in every field.
var oddValues = []string{
	`0`, `-0`, `1`, `-1`, `"0"`, `"-0"`, `"-1"`, `"+1"`, `"01"`, `"-01"`, `"-+1"`, `" 1"`, `"1 "`, `"1_0"`, `"-"`, `"\u0031"`,
	`1.0`, `1e2`, `0.5`,
	`2147483647`, `2147483648`, `-2147483648`, `-2147483649`, `4294967295`, `4294967296`, `16777217`, `9007199254740993`,
	`9223372036854775807`, `9223372036854775808`, `"-9223372036854775808"`, `"18446744073709551615"`, `18446744073709551616`,
	`3.5e38`, `1e400`, `1e-400`, `1.00000017881393432617187499`, `"NaN"`, `"1.5"`, `true`, `false`, `"true"`, `null`, `"null"`,
	`""`, `"a"`, `"YQ=="`, `"YQ"`, `"YQ==\n"`, `"YR=="`, `"-_-_"`, `"\ud83d\ude00"`, `"\ud800"`, "\"\xff\"", `"\u0000"`, `"COLOR_RED"`,
	`{}`, `[]`, `[[]]`, `{"x":1}`, `{`, ``,
}

func messageTypes(t *testing.T) []protoreflect.MessageType {
	t.Helper()
	file := compileFile(t, `syntax = "proto2"; package old;
		import "google/protobuf/struct.proto";
		message Old {
		  optional int32 first = 1 [json_name = "second_one", default = 1];
		  optional string second_one = 2 [json_name = "other"];
		  optional group Part = 3 { optional sint64 n = 1; }
		  optional Strict strict = 4;
		  optional google.protobuf.Value any_value = 5;
		  optional google.protobuf.NullValue nothing = 6;
		  optional Color color = 7;
		  oneof choice { int32 one = 8; Old inner = 9; }
		  message Strict { required int32 x = 1; }
		  enum Color { COLOR_RED = -1; null = 1; true = 2; }
		}`)
	return []protoreflect.MessageType{
		(&samplev1.Sample{}).ProtoReflect().Type(), (&kinds.Everything{}).ProtoReflect().Type(),
		dynamicpb.NewMessageType(file.Messages().Get(0)),
	}
}

func TestUnmarshalPlainMatchesProtojsonOnOddValues(t *testing.T) {
	for _, as := range messageTypes(t) {
		fields, decoded := as.Descriptor().Fields(), 0
		for i := range fields.Len() {
			fd := fields.Get(i)
			for _, value := range oddValues {
				for _, format := range []string{`{%[1]q:%[3]s}`, `{%[2]q:[%[3]s,%[3]s]}`, `{%[1]q:%[3]s,%[2]q:%[3]s}`, `{%[2]q:%[3]s} 1`} {
					if decodesAlike(t, fmt.Sprintf(format, fd.TextName(), fd.JSONName(), value), as) {
						decoded++
					}
				}
			}
		}
		if decoded < 3*fields.Len() {
			t.Errorf("%s: only %d inputs were decoded", as.Descriptor().FullName(), decoded)
		}
	}
}

func TestUnmarshalPlainGivesUp(t *testing.T) {
	old := messageTypes(t)[2]
	nested := func(depth int) string { return strings.Repeat(`{"inner":`, depth) + "{}" + strings.Repeat("}", depth) }
	for data, want := range map[string]bool{
		` { "one" : 1 , "other" : "é" } `: true, `{"one":1,"inner":{}}`: false, `{"strict":{}}`: false, `{"unknown":1}`: false,
		nested(20): true, nested(5000): false, `null`: false, ``: false,
	} {
		if got := decodesAlike(t, data, old); got != want {
			t.Errorf("%.50s: decoded is %t", data, got)
		}
	}
}

// Every message without a map or one of protobuf's own types takes the shortcut.
func TestUnmarshalPlainDecodesRandomMessages(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 300 {
		for _, m := range []proto.Message{&samplev1.Sample{}, &kinds.Everything{}} {
			random.Message(r, m)
			keepPlain(m.ProtoReflect())
			data, err := protojson.MarshalOptions{UseProtoNames: r.IntN(2) == 0}.Marshal(m)
			if err != nil || jsonfield.CheckNumbers(data, m.ProtoReflect().Descriptor()) != nil {
				continue
			}
			hasSpecialFloat := strings.Contains(string(data), `Infinity"`) || strings.Contains(string(data), `"NaN"`)
			if !decodesAlike(t, string(data), m.ProtoReflect().Type()) && !hasSpecialFloat {
				t.Fatalf("it gave up on %s", data)
			}
		}
	}
}

// keepPlain clears the fields on which UnmarshalPlain may give up.
func keepPlain(m protoreflect.Message) {
	for fd, v := range m.Range {
		switch {
		case fd.IsMap(), fd.Enum() != nil, fd.Message() != nil && fd.Message().ParentFile().Package() == "google.protobuf":
			m.Clear(fd)
		case fd.Message() != nil && fd.IsList():
			for i := range v.List().Len() {
				keepPlain(v.List().Get(i).Message())
			}
		case fd.Message() != nil:
			keepPlain(v.Message())
		}
	}
}

func FuzzUnmarshalPlain(f *testing.F) {
	f.Add(`{"text":"a","large":"1","ratio":0.5,"flag":true,"color":"COLOR_RED","data":"YQ==","children":[{"texts":["b"]},{}]}`)
	f.Fuzz(func(t *testing.T, data string) { decodesAlike(t, data, (&samplev1.Sample{}).ProtoReflect().Type()) })
}
