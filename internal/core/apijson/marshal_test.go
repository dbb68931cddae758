package apijson_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"
	_ "google.golang.org/protobuf/types/known/anypb"
	_ "google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/apijson"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

const source = `syntax = "proto3"; package sample;
import "google/protobuf/any.proto"; import "google/protobuf/struct.proto";
message Names {
  string plain_name = 1;
  string tag_list = 2 [json_name = "tagList"];
  string other = 3 [json_name = "taken_name"];
  string taken_name = 4;
}
message Numbers {
  optional int64 a = 1 [jstype = JS_NUMBER];
  optional uint64 b = 2 [jstype = JS_NUMBER];
  optional sint64 c = 3 [jstype = JS_NUMBER];
  optional fixed64 d = 4 [jstype = JS_NUMBER];
  optional sfixed64 e = 5 [jstype = JS_NUMBER];
  repeated int64 list = 6 [jstype = JS_NUMBER];
  optional int64 text = 7;
}
message Nest {
  optional Nest inner = 1 [json_name = "in"];
  oneof content {
    Names names = 2;
    Numbers numbers = 3;
    google.protobuf.Any any = 4;
    google.protobuf.Value value = 5;
    Many many = 6;
  }
}
message Many { map<string, Nest> by_key = 1; repeated Nest items = 2; }`

func compileFile(t *testing.T, source string) protoreflect.FileDescriptor {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "sample.proto"), []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}
	request, err := compile.Compile(t.Context(), []string{dir}, "sample.proto")
	if err != nil {
		t.Fatal(err)
	}
	described := request.GetProtoFile()[len(request.GetProtoFile())-1]
	described.SourceCodeInfo = nil // as in generated code
	file, err := protodesc.NewFile(described, protoregistry.GlobalFiles)
	if err != nil {
		t.Fatal(err)
	}
	return file
}

var register sync.Once

// parse returns the Nest with the given JSON.
func parse(t *testing.T, text string) proto.Message {
	t.Helper()
	register.Do(func() {
		file := compileFile(t, source)
		if err := protoregistry.GlobalTypes.RegisterMessage(dynamicpb.NewMessageType(file.Messages().ByName("Nest"))); err != nil {
			t.Fatal(err)
		}
	})
	nest, err := protoregistry.GlobalTypes.FindMessageByName(protoreflect.FullName("sample.Nest"))
	if err != nil {
		t.Fatal(err)
	}
	m := nest.New().Interface()
	if err := protojson.Unmarshal([]byte(text), m); err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return m
}

// Each text is read by protojson, and must be written back as it is.
func TestMarshalAppliesNamesAndNumbers(t *testing.T) {
	const numbers = `"numbers":{"a":-1,"b":2,"c":-3,"d":4,"e":-5,"list":[6,0],"text":"7"}`
	for _, text := range []string{
		`{}`,
		`{"names":{"plain_name":"\\","tagList":"\"},[:","taken_name":"3","takenName":"4"}}`,
		`{"in":{"in":{` + numbers + `}}}`,
		`{"many":{"by_key":{},"items":[]}}`,
		`{"many":{"by_key":{"inner":{"in":{}},"x\"":{` + numbers + `}},"items":[{},{"in":{}}]}}`,
		`{"value":{"inner":[{"a":"1"},null]}}`,
		`{"value":null}`,
		`{"any":{}}`,
		`{"any":{"@type":"x/sample.Nest"}}`,
		`{"any":{"@type":"x/sample.Nest","in":{},` + numbers + `}}`,
		`{"in":{"any":{"@type":"x/google.protobuf.Any","value":{"@type":"x/sample.Nest","in":{}}}},"value":1}`,
		`{"any":{"@type":"x/google.protobuf.Struct","value":{"inner":1}}}`,
	} {
		if got, err := apijson.Marshal(parse(t, text)); err != nil || string(got) != text {
			t.Errorf("got  %s, %v\nwant %s", got, err, text)
		}
	}
}

// The checks of a request, before a commit, and of a response must agree.
func TestNumbersBeyond53BitsAreRefused(t *testing.T) {
	for value, valid := range map[string]bool{
		"9007199254740992": true, "9007199254740993": false, "-9007199254740992": true, "-9007199254740993": false,
		"-9223372036854775808": false, "18446744073709551615": false,
	} {
		fields := []string{`"a":%s`, `"b":%s`, `"c":%s`, `"d":%s`, `"e":%s`, `"list":[1,%s]`}
		if strings.HasPrefix(value, "-") {
			fields = []string{`"a":%s`, `"c":%s`, `"e":%s`, `"list":[1,%s]`}
		} else if strings.HasPrefix(value, "18") {
			fields = []string{`"b":%s`, `"d":%s`}
		}
		for _, field := range fields {
			numbers := `"numbers":{"text":"9007199254740993",` + fmt.Sprintf(field, value) + `}`
			if err := apijson.CheckNumbers(parse(t, `{`+numbers+`}`)); (err == nil) != valid {
				t.Errorf("%s: CheckNumbers: %v", numbers, err)
			}
			for _, text := range []string{`{"in":{` + numbers + `}}`, `{"any":{"@type":"x/sample.Nest",` + numbers + `}}`} {
				m := parse(t, text)
				_, written := apijson.Marshal(m)
				raw, report, _ := codec.AppendReport(nil, m)
				if checked := report.CheckJSON(m, raw); (written == nil) != valid || (checked == nil) != valid {
					t.Errorf("%s: Marshal: %v; CheckJSON: %v", text, written, checked)
				}
			}
		}
	}
}
