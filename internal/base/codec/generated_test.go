package codec_test

import (
	"bytes"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"unsafe"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/fieldmaskpb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/timestamppb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/codec/testdata/samplev1"
	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// These tests compare the generated methods with the runtime, and their idea of a plain message with the scanner's.

type (
	flat = samplev1.Flat
	item = samplev1.Flat_Item
)

// generatedTypes holds a nil pointer of each type under test.
var generatedTypes = []wire.Message{
	(*shapes)(nil), (*sample)(nil), (*flat)(nil), (*samplev1.Wide)(nil), (*rkcyv1.ProcessRecord)(nil),
}

// compareGenerated checks the generated methods for an input, and reports whether its value is plain.
func compareGenerated(t *testing.T, h *wire.Heap, typ wire.Message, raw []byte) (plain bool) {
	want := typ.ProtoReflect().Type().New().Interface().(wire.Message)
	err := proto.Unmarshal(raw, want)
	input := slices.Clone(raw)
	got := typ.NewWire(h, input, false)
	clear(input)
	if got != nil && (err != nil || !bytes.Equal(deterministic(t, got), deterministic(t, want))) {
		t.Fatalf("%x: NewWire returned %v; want %v, %v", raw, got, want, err)
	}
	if err != nil {
		return false
	}
	hasUnknown := false
	protowalk.EachMessage(want.ProtoReflect(), func(m protoreflect.Message) bool {
		hasUnknown = hasUnknown || len(m.GetUnknown()) > 0
		if m.Descriptor().ParentFile().Package() == "google.protobuf" {
			m.SetUnknown(nil) // the generated code drops them
		}
		return true
	})
	if got != nil && hasUnknown {
		t.Fatalf("%x: NewWire has accepted an unknown field", raw)
	}
	return compareValue(t, h, want)
}

// compareValue checks the methods that read a message, which the runtime must be able to encode.
func compareValue(t *testing.T, h *wire.Heap, m wire.Message) (plain bool) {
	want := deterministic(t, m)
	if size := m.SizeWire(0); size != len(want) {
		t.Fatalf("%x: the size is %d", want, size)
	}
	if got, ok := wire.Append(nil, m, 0); ok && !bytes.Equal(got, want) {
		t.Fatalf("%x: encoded as %x", want, got)
	}
	if c := wire.Clone(m); c != nil && !bytes.Equal(deterministic(t, c), want) {
		t.Fatalf("%x: cloned to %v", want, c)
	}
	got, plain := wire.AppendPlain([]byte("before"), m)
	if h != nil {
		h.Size = 0
	}
	copied := m.CopyWire(h, true)
	if plain != (copied != nil) {
		t.Fatalf("%x: the encoder says %t, but the copy is %v", want, plain, copied)
	}
	if !plain {
		return false
	}
	report := codec.ScanAs(m, want)
	if !report.Regular() || report.CheckText() != nil || report.CheckJSON(m, want) != nil {
		t.Fatalf("%x is not plain: %+v, %v", want, report, report.CheckJSON(m, want))
	}
	if string(got) != "before"+string(want) || h != nil && h.Size < len(want) {
		t.Fatalf("%x: encoded as %x, with the heap %+v", want, got, h)
	}
	decoded := m.NewWire(h, want, true)
	unchecked := m.CopyWire(h, false) // a direct run passes it on in place of the decoded message
	if !sameNils(reflect.ValueOf(unchecked), reflect.ValueOf(decoded)) {
		t.Fatalf("%x: a value is nil in only one of the copy %v and the decoded message", want, unchecked)
	}
	for _, c := range []proto.Message{
		copied, copied.(wire.Message).CopyWire(h, false), unchecked, decoded, m.NewWire(h, want, false),
	} {
		if c == nil || !bytes.Equal(deterministic(t, c), want) {
			t.Fatalf("%x: copied or decoded to %v", want, c)
		}
		scribble(reflect.ValueOf(c))
	}
	if !bytes.Equal(deterministic(t, m), want) {
		t.Fatalf("%x: a copy shares memory with the message", want)
	}
	return true
}

// sameNils reports whether two messages with the same encoding also agree in which of their values are nil.
func sameNils(a, b reflect.Value) bool {
	same := true
	switch a.Kind() {
	case reflect.Pointer, reflect.Interface:
		return a.IsNil() == b.IsNil() && (a.IsNil() || sameNils(a.Elem(), b.Elem()))
	case reflect.Struct:
		for i := range a.NumField() {
			same = same && (!a.Type().Field(i).IsExported() || sameNils(a.Field(i), b.Field(i)))
		}
	case reflect.Slice:
		same = a.IsNil() == b.IsNil() && a.Len() == b.Len()
		for i := range a.Len() {
			same = same && sameNils(a.Index(i), b.Index(i))
		}
	case reflect.Map:
		same = a.IsNil() == b.IsNil()
		for key, value := range a.Seq2() {
			same = same && sameNils(value, b.MapIndex(key))
		}
	default:
	}
	return same
}

// scribble overwrites all memory that an application can change through v, including the spare capacity of lists.
func scribble(v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		if !v.IsNil() {
			scribble(v.Elem())
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if v.Type().Field(i).IsExported() {
				scribble(v.Field(i))
			}
		}
	case reflect.Slice:
		all := v.Slice(0, v.Cap())
		for i := range all.Len() {
			scribble(all.Index(i))
		}
	case reflect.Map:
		for _, value := range v.Seq2() {
			scribble(value)
		}
		v.Clear()
	default:
	}
	if v.CanSet() {
		v.SetZero()
	}
}

func TestGeneratedMethodsMatchRuntime(t *testing.T) {
	const inputs = 1500
	random, heaps := rand.New(rand.NewPCG(1, 2)), []*wire.Heap{nil, {}}
	for _, typ := range generatedTypes {
		plain := 0
		for i := range inputs {
			raw := randomFields(random, typ.ProtoReflect().Descriptor(), random.IntN(4))
			if len(raw) > 0 && random.IntN(5) == 0 {
				raw[random.IntN(len(raw))] ^= 1 << random.IntN(8)
			}
			if compareGenerated(t, heaps[i%2], typ, raw) {
				plain++
			}
		}
		if plain < inputs/10 || plain > inputs*9/10 {
			t.Errorf("%T: %d of %d inputs are plain, so one kind is hardly tested", typ, plain, inputs)
		}
	}
}

func FuzzGeneratedMethods(f *testing.F) {
	random := rand.New(rand.NewPCG(3, 4))
	for i := range 50 {
		typ := generatedTypes[i%len(generatedTypes)]
		f.Add(uint8(i), randomFields(random, typ.ProtoReflect().Descriptor(), 2))
	}
	f.Fuzz(func(t *testing.T, which uint8, raw []byte) {
		for _, h := range []*wire.Heap{nil, {}} {
			compareGenerated(t, h, generatedTypes[int(which)%len(generatedTypes)], raw)
		}
	})
}

func TestEqualMatchesRuntime(t *testing.T) {
	random := rand.New(rand.NewPCG(5, 6))
	for _, typ := range generatedTypes {
		md, answers := typ.ProtoReflect().Descriptor(), map[bool]int{}
		for range 1500 {
			raw := randomFields(random, md, 2)
			a := typ.NewWire(nil, raw, false)
			if len(raw) > 0 && random.IntN(2) == 0 {
				raw[random.IntN(len(raw))] ^= 1
			}
			b := typ.NewWire(nil, append(raw, randomFields(random, md, 8)...), false)
			if a == nil || b == nil {
				continue
			}
			want := proto.Equal(a, b)
			answers[want]++
			if a.(wire.Message).EqualWire(b) != want || b.(wire.Message).EqualWire(a) != want {
				t.Fatalf("%v and %v: want %t", a, b, want)
			}
		}
		if answers[true] < 50 || answers[false] < 50 {
			t.Errorf("%T: the inputs do not cover both answers: %v", typ, answers)
		}
	}
}

func fullFlat() *flat {
	return &flat{
		Items: []*item{{Name: "grüße", Count: -wire.MaxJSNumber, Limit: new(uint64(wire.MaxJSNumber)), Marks: []int64{-1}}, {}},
		Note:  new(""), Flag: new(false), Tags: []string{"", strings.Repeat("t", 200)}, Unpacked: []int32{-1, 0},
		ById: map[uint64]*item{math.MaxUint64: {Data: []byte{0}}, 0: {}, 7: {}}, Ratios: []float64{math.Copysign(0, -1)},
		Imported: &rkcyv1.Instance{Value: []byte{1}}, ManyImported: []*rkcyv1.Participant{{Topic: "a"}},
		Times: []*timestamppb.Timestamp{{Seconds: -62135596800}, {Seconds: 253402300799, Nanos: 999_999_999}},
		Mask:  &fieldmaskpb.FieldMask{Paths: []string{"a_b.c2"}}, Duration: &durationpb.Duration{Seconds: -1, Nanos: -1},
		BoxedString: wrapperspb.String("s"), BoxedBytes: wrapperspb.Bytes([]byte{1}), Distant: []*item{{}, {}},
	}
}

func TestUsualMessagesArePlain(t *testing.T) {
	object, _ := structpb.NewValue(map[string]any{"a": []any{1.5, nil, "b"}, "c": true})
	for _, m := range []wire.Message{
		regular(), fullFlat(), &shapes{Value: object, BoolToDouble: map[bool]float64{true: math.NaN(), false: 0}},
		&shapes{MaybeBytes: []byte{}, ManyBytes: [][]byte{nil}, Choice: &samplev1.Shapes_ChosenBytes{}},
		&sample{Data: make([]byte, 1<<20), Children: []*sample{{Text: strings.Repeat("x", 1<<14)}}},
	} {
		if !compareValue(t, &wire.Heap{}, m) || !compareValue(t, nil, m) {
			t.Errorf("%.200v is not plain", m)
		}
	}
}

func TestUnusualMessagesAreNotPlain(t *testing.T) {
	cycle := &sample{Text: strings.Repeat("x", 1000)}
	cycle.Child, cycle.Children = cycle, []*sample{cycle, cycle}
	unknown := &item{}
	unknown.ProtoReflect().SetUnknown(field(99))
	for i, m := range []wire.Message{
		(*sample)(nil), cycle, &flat{Items: []*item{unknown}}, &flat{Items: []*item{nil}}, &flat{ById: map[uint64]*item{1: nil}},
		&sample{First: (*samplev1.Sample_Name)(nil)}, &sample{First: &samplev1.Sample_Chosen{}},
		&sample{Ratio: math.Copysign(0, -1)}, &flat{BoxedFloat: wrapperspb.Float(float32(math.Copysign(0, -1)))},
		&flat{Note: new("\x00")}, &flat{Tags: []string{"\xff"}}, &sample{Labels: map[string]string{"\x00": ""}},
		&flat{Items: []*item{{Count: wire.MaxJSNumber + 1}}}, &flat{Items: []*item{{Limit: new(uint64(math.MaxUint64))}}},
		&flat{Items: []*item{{Marks: []int64{math.MinInt64}}}}, &flat{Times: []*timestamppb.Timestamp{{Nanos: -1}}},
		&flat{Duration: &durationpb.Duration{Seconds: 1, Nanos: -1}}, &flat{Mask: &fieldmaskpb.FieldMask{Paths: []string{"aB"}}},
		&shapes{Value: &structpb.Value{}}, &shapes{Value: structpb.NewNumberValue(math.Inf(1))},
		samples()[5], samples()[6],
	} {
		out, ok := wire.AppendPlain([]byte("before"), m)
		if ok || string(out) != "before" || m.CopyWire(&wire.Heap{}, true) != nil || m.CopyWire(nil, true) != nil {
			t.Errorf("message %d is plain", i)
		}
	}
}

func TestSomeMessagesGetNoMethods(t *testing.T) {
	for _, m := range []proto.Message{&samplev1.Strict{}, &samplev1.Clash{}} {
		if _, ok := m.(wire.Message); ok {
			t.Errorf("%T has the methods", m)
		}
	}
}

func TestEncoderStaysWithinItsBuffer(t *testing.T) {
	wide := &samplev1.Wide{Item: &item{Data: make([]byte, 125)}}
	for i := range 24 {
		wide.ProtoReflect().Set(wide.ProtoReflect().Descriptor().Fields().Get(i+1), protoreflect.ValueOfInt64(-1))
	}
	longLists := &flat{Unpacked: slices.Repeat([]int32{-1}, 100), Ratios: make([]float64, 100), Tags: make([]string, 400)}
	for _, m := range []wire.Message{wide, longLists, fullFlat(), regular()} {
		want := deterministic(t, m)
		for room := range len(want) + wire.Slack + 2 {
			memory := bytes.Repeat([]byte{0xaa}, room+1000)
			got, ok := wire.AppendPlain(memory[:0:room], m)
			if !ok || !bytes.Equal(got, want) || bytes.Count(memory[room:], []byte{0xaa}) != 1000 {
				t.Fatalf("%T in %d bytes: got %x, %t, followed by %x", m, room, got, ok, memory[room:])
			}
			if room >= len(want) && &got[0] != &memory[0] {
				t.Fatalf("%T: a buffer of %d bytes was replaced, although %d suffice", m, room, len(want))
			}
		}
	}
}

func TestCopyIsLikeDecodedMessage(t *testing.T) {
	m := &shapes{
		OneString: "text", OneBytes: []byte{}, ManyShapes: []*shapes{}, ManyInt32: []int32{},
		StringToBytes: map[string][]byte{},
	}
	c := m.CopyWire(nil, true).(*shapes)
	if c.OneBytes != nil || c.ManyShapes != nil || c.ManyInt32 != nil || c.StringToBytes != nil {
		t.Errorf("an empty field is not nil: %#v", c)
	}
	if unsafe.StringData(c.GetOneString()) == unsafe.StringData(m.GetOneString()) {
		t.Error("a copy without a heap shares a string, which may be part of a chunk")
	}
}

func TestHeapNeverReusesMemory(t *testing.T) {
	var h wire.Heap
	m := &flat{Items: []*item{{Name: "name", Limit: new(uint64(1)), Data: []byte{1}}}, Note: new("note")}
	raw := deterministic(t, m)
	var kept []proto.Message
	if n := testing.AllocsPerRun(1000, func() {
		kept = append(kept, m.NewWire(&h, raw, true), m.CopyWire(&h, true))
	}); n > 0 {
		t.Errorf("%v allocations", n)
	}
	for _, c := range kept {
		if !proto.Equal(c, m) {
			t.Fatalf("a kept message has become %v", c)
		}
		scribble(reflect.ValueOf(c))
	}
}
