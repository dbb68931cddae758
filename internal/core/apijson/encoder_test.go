package apijson_test

import (
	"bytes"
	"encoding/json"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/internal/base/codec/testdata/samplev1"
	"github.com/rocketcycle/rocketcycle/internal/core/apijson"
	"github.com/rocketcycle/rocketcycle/internal/testkit/random"
	"github.com/rocketcycle/rocketcycle/internal/testkit/theater"
)

// wantStandard checks that Marshal and protojson agree on m, which must have no renamed field and no JS_NUMBER. It reports
// whether m has a JSON form.
func wantStandard(t *testing.T, m proto.Message) bool {
	t.Helper()
	raw, wantErr := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(m)
	var want bytes.Buffer
	if wantErr == nil {
		wantErr = json.Compact(&want, raw)
	}
	got, err := apijson.Marshal(m)
	if (err == nil) != (wantErr == nil) || !bytes.Equal(got, want.Bytes()) {
		t.Fatalf("got  %s, %v\nwant %s, %v", got, err, &want, wantErr)
	}
	return err == nil
}

func TestMarshalMatchesProtojsonOnUnusualValues(t *testing.T) {
	type sample = samplev1.Sample
	pack := func(m proto.Message) *anypb.Any {
		packed, err := anypb.New(m)
		if err != nil {
			t.Fatal(err)
		}
		return packed
	}
	all := []proto.Message{
		nil, (*sample)(nil), &sample{}, &sample{Children: []*sample{nil, {}}}, &sample{Color: 7, Large: math.MaxUint64},
		&sample{Text: "a,", Texts: []string{",", "", "\u2028<é>\ufffd"}, Labels: map[string]string{",": ",", "\n": "", "": "\""}},
		&sample{ByNumber: map[int32]*sample{10: {}, 9: nil, -1: {}}}, &sample{Labels: map[string]string{"\xff": ""}},
		&sample{Time: &timestamppb.Timestamp{Nanos: -1}}, pack(&sample{Text: "a"}),
	}
	for c := range 256 {
		all = append(all, &sample{Text: string([]byte{'a', byte(c), 'b'})})
	}
	for _, x := range []float64{math.NaN(), math.Inf(1), math.Inf(-1), math.Copysign(0, -1), 1e-7, 1e-6, 0.1, 1e20, 1e21, 5e-324} {
		all = append(all, &sample{Ratio: x, Single: float32(x)})
	}
	for _, packed := range []*anypb.Any{
		{}, {Value: []byte{1}}, {TypeUrl: "x/unknown"}, {TypeUrl: pack(&sample{}).GetTypeUrl(), Value: []byte{1}},
		pack(&emptypb.Empty{}), pack(&durationpb.Duration{Seconds: 1}), pack(pack(&sample{Flag: true})), pack(&anypb.Any{}),
	} {
		all = append(all, &sample{Any: packed})
	}
	for _, m := range all {
		wantStandard(t, m)
	}
}

func TestMarshalMatchesProtojsonOnRandomMessages(t *testing.T) {
	file := compileFile(t, `syntax = "proto2"; package old;
		import "google/protobuf/struct.proto";
		message Old {
		  optional string text = 3 [default = "x"];
		  optional group Part = 1 { optional sint64 n = 1; repeated fixed32 list = 2; }
		  map<bool, bytes> by_flag = 2;
		  map<uint64, google.protobuf.NullValue> by_large = 4;
		  map<sint64, float> by_signed = 5;
		  extensions 100 to 200;
		}
		extend Old { optional int32 second = 100; repeated string first = 101; }`)
	extension := func(i int) protoreflect.FieldDescriptor {
		return dynamicpb.NewExtensionType(file.Extensions().Get(i)).TypeDescriptor()
	}
	r, encoded := rand.New(rand.NewPCG(1, 2)), 0
	const rounds = 300
	for range rounds {
		sample, old := &samplev1.Sample{}, dynamicpb.NewMessage(file.Messages().Get(0))
		random.Message(r, sample)
		random.Message(r, old)
		if r.IntN(2) == 0 {
			old.Set(extension(0), protoreflect.ValueOfInt32(1))
			old.Mutable(extension(1)).List().Append(protoreflect.ValueOfString("a"))
		}
		for _, m := range []proto.Message{sample, old} {
			if wantStandard(t, m) {
				encoded++
			}
		}
	}
	if encoded <= rounds {
		t.Errorf("only %d of %d messages had a JSON form", encoded, 2*rounds)
	}
}

func TestLargeTextTakesLittleMoreMemoryThanItsLength(t *testing.T) {
	got, err := apijson.Marshal(&samplev1.Sample{Text: strings.Repeat("x", 1<<20)})
	if err != nil || cap(got) > len(got)*5/4 {
		t.Errorf("%d bytes take %d, error %v", len(got), cap(got), err)
	}
}

func TestMarshalAllocatesNothingPerInstance(t *testing.T) {
	seats := theater.Seats("hamlet")
	if n := testing.AllocsPerRun(5, func() { _, _ = apijson.Marshal(seats) }); n > 20 {
		t.Errorf("a seat map takes %.0f allocations", n)
	}
}
