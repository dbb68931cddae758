package codec_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"
	"unsafe"
	"weak"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/codec/testdata/samplev1"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

type shapes = samplev1.Shapes

var shapesType = (*shapes)(nil).ProtoReflect().Descriptor()

// randomFields returns fields in any order. Most belong to md, and are well-formed.
func randomFields(random *rand.Rand, md protoreflect.MessageDescriptor, depth int) (b []byte) {
	if md.Fields().Len() == 0 {
		return nil
	}
	for range random.IntN(2 + 24>>depth) {
		fd := md.Fields().Get(random.IntN(md.Fields().Len()))
		number := fd.Number()
		if random.IntN(30) == 0 {
			number = protowire.Number(1 + random.IntN(100))
		}
		chance := []int{0, 30, 85 >> depth}[random.IntN(3)] // in percent, of another value of the field
		for repeat := true; repeat; repeat = random.IntN(100) < chance {
			typ, value := randomValue(random, fd, depth)
			if fd.IsList() && typ != protowire.BytesType && random.IntN(2) == 0 {
				typ, value = protowire.BytesType, protowire.AppendBytes(nil, bytes.Repeat(value, random.IntN(4)))
			}
			b = append(protowire.AppendTag(b, number, typ), value...)
		}
	}
	return b
}

func randomValue(random *rand.Rand, fd protoreflect.FieldDescriptor, depth int) (protowire.Type, []byte) {
	n := random.Uint64() >> random.IntN(80)
	switch fd.Kind() {
	case protoreflect.MessageKind:
		return protowire.BytesType, protowire.AppendBytes(nil, randomFields(random, fd.Message(), depth+2))
	case protoreflect.StringKind, protoreflect.BytesKind:
		text := strings.Repeat(string(rune(random.IntN(300))), random.IntN(300)>>random.IntN(10))
		return protowire.BytesType, protowire.AppendString(nil, text)
	case protoreflect.Fixed32Kind, protoreflect.Sfixed32Kind, protoreflect.FloatKind:
		return protowire.Fixed32Type, protowire.AppendFixed32(nil, uint32(n))
	case protoreflect.Fixed64Kind, protoreflect.Sfixed64Kind, protoreflect.DoubleKind:
		return protowire.Fixed64Type, protowire.AppendFixed64(nil, n)
	default:
		return protowire.VarintType, protowire.AppendVarint(nil, n)
	}
}

// compareMerge decodes two inputs into one message, in every way, and compares the results with the runtime's. It reports
// whether both are valid.
func compareMerge(t *testing.T, first, second []byte) bool {
	want, got := &shapes{}, &shapes{}
	same := func(what string, got, want *shapes) {
		if !bytes.Equal(deterministic(t, got), deterministic(t, want)) {
			t.Fatalf("%s of %x and %x: got %v, want %v", what, first, second, got, want)
		}
	}
	for _, raw := range [][]byte{first, second} {
		wantErr := proto.UnmarshalOptions{Merge: true}.Unmarshal(raw, want)
		reused := slices.Clone(raw)
		err := codec.MergeUntrusted(reused, got)
		clear(reused)
		if (err == nil) != (wantErr == nil) || err != nil && !errors.Is(err, proto.Error) {
			t.Fatalf("%x and %x: error %v, want %v", first, second, err, wantErr)
		}
		if err != nil {
			return false
		}
		same("a merge", got, want)
	}
	for i := range shapesType.Fields().Len() {
		fd := shapesType.Fields().Get(i)
		if v, has := codec.Get(got, fd); has != want.ProtoReflect().Has(fd) || !v.Equal(want.ProtoReflect().Get(fd)) {
			t.Fatalf("%x and %x: field %s is %v, %t", first, second, fd.Name(), v, has)
		}
	}
	for discard, decode := range map[bool]func([]byte, proto.Message) error{false: codec.Unmarshal, true: codec.UnmarshalKnown} {
		err, wantErr := decode(first, got), proto.UnmarshalOptions{DiscardUnknown: discard}.Unmarshal(first, want)
		if err != nil || wantErr != nil {
			t.Fatalf("%x: errors %v and %v", first, err, wantErr)
		}
		same("a replacement", got, want)
	}
	return true
}

func TestDecoderMatchesRuntime(t *testing.T) {
	const inputs = 1000
	random, valid := rand.New(rand.NewPCG(1, 2)), 0
	for range inputs {
		first, second := randomFields(random, shapesType, 0), randomFields(random, shapesType, 0)
		if n := len(second); n > 0 && random.IntN(3) == 0 {
			second[random.IntN(n)] ^= 1 << random.IntN(8)
			second = second[:n-random.IntN(2)*random.IntN(n)]
		}
		if compareMerge(t, first, second) {
			valid++
		}
	}
	if valid < inputs/3 || valid > inputs*9/10 {
		t.Errorf("%d of %d inputs are valid, so one kind is hardly tested", valid, inputs)
	}
}

func FuzzDecoder(f *testing.F) {
	random := rand.New(rand.NewPCG(3, 4))
	for range 20 {
		f.Add(randomFields(random, shapesType, 1), randomFields(random, shapesType, 1))
	}
	f.Fuzz(func(t *testing.T, first, second []byte) { compareMerge(t, first, second) })
}

// A map's entry counts as a level, and so does a message that only the runtime can decode.
func TestDecoderHasTheRuntimesLimitOnNesting(t *testing.T) {
	const child, labels, byNumber, foreign = 15, 21, 22, 26
	for _, innermost := range [][]byte{
		nil, field(labels), field(byNumber, field(2)), protowire.AppendVarint(protowire.AppendTag(nil, labels, protowire.VarintType), 1),
		field(foreign, field(2)),
	} {
		m := &sample{}
		m.ProtoReflect().SetUnknown(innermost)
		for range protowire.DefaultRecursionLimit - 4 {
			m = &sample{Child: m}
		}
		raw := codec.AppendTrusted(nil, m)
		for range 4 {
			raw = field(child, raw)
			if err, want := codec.UnmarshalUntrusted(raw, &sample{}), proto.Unmarshal(raw, &sample{}); (err == nil) != (want == nil) {
				t.Errorf("%x: error %v, want %v", innermost, err, want)
			}
		}
	}
}

func TestMergeOverwritesStaleElements(t *testing.T) {
	for n := 1; n <= 2; n++ { // the list has room for one
		stale := &shapes{OneString: "stale"}
		m, want := &shapes{ManyShapes: []*shapes{stale}[:0]}, &shapes{ManyShapes: slices.Repeat([]*shapes{{OneBool: true}}, n)}
		if err := codec.MergeUntrusted(deterministic(t, want), m); err != nil || stale.GetOneBool() || !proto.Equal(m, want) {
			t.Errorf("%d elements: got %v, %v", n, m, err)
		}
	}
}

func TestOtherMessagesUseTheRuntime(t *testing.T) {
	type embedding struct {
		padding [64]byte
		*shapes
	}
	want := &shapes{OneString: "a"}
	for _, m := range []proto.Message{&embedding{[64]byte{}, &shapes{}}, dynamicpb.NewMessage(shapesType)} {
		err := codec.Unmarshal(deterministic(t, want), m)
		if v, _ := codec.Get(m, shapesType.Fields().ByName("one_string")); err != nil || v.String() != "a" {
			t.Errorf("%T: got %v, %v", m, v, err)
		}
	}
}

// A key that outlives its row keeps neither the input nor a neighbor in memory.
func TestRetainedStringPinsLittle(t *testing.T) {
	raw := deterministic(t, &shapes{OneString: "key", ManyString: []string{strings.Repeat("x", 20)}})
	m := &shapes{}
	if err := codec.Unmarshal(raw, m); err != nil {
		t.Fatal(err)
	}
	key, input, neighbor := m.GetOneString(), weak.Make(&raw[0]), weak.Make(unsafe.StringData(m.GetManyString()[0]))
	m.Reset()
	runtime.GC()
	if input.Value() != nil || neighbor.Value() != nil || key != "key" {
		t.Errorf("the key %q keeps the input (%t) or its neighbor (%t)", key, input.Value() != nil, neighbor.Value() != nil)
	}
}

func TestDecoderAllocatesListsOnce(t *testing.T) {
	for name, c := range map[string]struct {
		m    *shapes
		want float64
	}{
		"a packed list":   {&shapes{ManyInt64: make([]int64, 10_000)}, 1},
		"empty strings":   {&shapes{ManyString: make([]string, 100)}, 1},
		"nested messages": {&shapes{ManyShapes: slices.Repeat([]*shapes{{}}, 100)}, 101},
	} {
		raw, m := deterministic(t, c.m), &shapes{}
		// The race detector adds an allocation to the growth of a slice.
		if n := testing.AllocsPerRun(10, func() { _ = codec.UnmarshalUntrusted(raw, m) }); n > c.want+1 {
			t.Errorf("%s: %v allocations, want %v", name, n, c.want)
		}
	}
}

// Hand-written records append fields to an encoded message, and keys may contain NUL. Neither may need the runtime.
func TestPlatformRecordsStayWithGeneratedMethods(t *testing.T) {
	raw := codec.AppendTrusted(nil, &rkcyv1.Response{Function: "a\x00", EndedMs: 1})
	raw = codec.AppendTrusted(raw, &rkcyv1.Response{TxnId: []byte{1}})
	m := &rkcyv1.Response{}
	if allKnown, err := codec.UnmarshalStored(raw, m); !allKnown || err != nil {
		t.Errorf("the generated decoder has given up: %v", err)
	}
	if _, ok := wire.Append(nil, m, 0); !ok {
		t.Error("the generated encoder has given up")
	}
}

func TestRequiredFieldsAreChecked(t *testing.T) {
	if codec.UnmarshalUntrusted(field(1, field(1)), &samplev1.Strict{}) == nil {
		t.Error("a message without a required field was accepted")
	}
}
