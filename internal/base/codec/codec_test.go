package codec_test

import (
	"bytes"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/codec/testdata/samplev1"
	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
)

type sample = samplev1.Sample

var sampleType = (*sample)(nil).ProtoReflect().Type()

// regular returns a message that the generated methods encode and decode on their own.
func regular() *sample {
	return &sample{
		Text: "grüße, and some more", Data: []byte{0, 0xff}, Flag: true, Small: -1, Signed: math.MinInt32, Large: math.MaxUint64,
		Single: 1.5, Ratio: -2, Fixed: -3, Color: 7, Maybe: proto.Uint32(0), First: &samplev1.Sample_Name{}, Child: &sample{},
		Children: []*sample{{Second: &samplev1.Sample_Yes{}}, {}}, Texts: []string{"", "b"}, Packed: []int32{0, -1, 300},
		Unpacked: []uint64{0, 1}, Flags: []bool{true, false, true}, Labels: map[string]string{"": ""},
		ByNumber: map[int32]*sample{0: {Text: "a"}}, Time: &timestamppb.Timestamp{Seconds: 1}, Distant: "far",
	}
}

func samples() []*sample {
	return []*sample{
		{}, regular(),
		{Labels: map[string]string{"a": "1", "b": "2", "c": "\x00", "d": "4"}},
		{First: &samplev1.Sample_Chosen{Chosen: &sample{}}, Second: &samplev1.Sample_Amount{Amount: 1}},
		{First: &samplev1.Sample_Chosen{}, Children: []*sample{nil}, ByNumber: map[int32]*sample{1: nil}},
		{Foreign: &descriptorpb.GeneratedCodeInfo_Annotation{SourceFile: proto.String("\xff")}},
		{Any: &anypb.Any{TypeUrl: "x", Value: []byte{0xff}}, Ratio: math.NaN()},
	}
}

func deterministic(t testing.TB, m proto.Message) []byte {
	t.Helper()
	raw, err := proto.MarshalOptions{Deterministic: true, AllowPartial: true}.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func field(number protowire.Number, value ...[]byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), slices.Concat(value...))
}

// seeds returns the encodings of the samples, and some that no encoder writes.
func seeds(t testing.TB) [][]byte {
	all := [][]byte{
		field(1, []byte{0xff}), field(1), field(99), field(3), field(18), field(22), field(26), field(22, []byte{8, 1}),
		field(21, []byte{8, 1, 16, 1}), field(23, []byte{24, 1}), field(19, make([]byte, 8)), field(20, []byte{2}),
		field(22, []byte{8, 1}, field(2, []byte{24, 1}), field(2, []byte{32, 1})),
		{24, 2}, {24, 0x81, 0}, {0x98, 0, 1}, {32, 1, 24, 1}, {24, 1, 24, 1}, {48, 1, 56, 1}, {0x90, 1, 5}, {11, 12},
		{32, 0xff, 0xff, 0xff, 0xff, 0x0f}, {64, 0xff, 0xff, 0xff, 0xff, 0x1f}, {85, 0, 0, 0, 0x80}, {85, 0, 0, 0, 0},
	}
	for _, m := range samples() {
		all = append(all, deterministic(t, m))
	}
	return all
}

// compare checks what the package does with raw against the runtime.
func compare(t *testing.T, raw []byte) {
	want, got := &sample{}, &sample{Text: "stale"}
	wantErr, err := proto.Unmarshal(raw, want), codec.UnmarshalUntrusted(raw, got)
	clean, report, cleanErr := codec.Sanitize(sampleType, raw)
	if (err == nil) != (wantErr == nil) || (cleanErr == nil) != (wantErr == nil) {
		t.Fatalf("%x: errors %v and %v, want %v", raw, err, cleanErr, wantErr)
	}
	if wantErr != nil {
		return
	}
	if !bytes.Equal(deterministic(t, got), deterministic(t, want)) {
		t.Fatalf("%x: decoded %v, want %v", raw, got, want)
	}
	unknown, nul := false, false
	protowalk.EachMessage(want.ProtoReflect(), func(m protoreflect.Message) bool {
		unknown = unknown || len(m.GetUnknown()) > 0
		m.SetUnknown(nil)
		var texts []string
		if m, ok := m.Interface().(*sample); ok {
			texts = append([]string{
				m.GetText(), m.GetName(), m.GetDistant(), m.GetAny().GetTypeUrl(), m.GetForeign().GetSourceFile(),
			}, m.GetTexts()...)
			for k, v := range m.GetLabels() {
				texts = append(texts, k, v)
			}
		}
		nul = nul || strings.Contains(strings.Join(texts, ""), "\x00")
		return true
	})
	if unknown && !codec.Scan(sampleType.Descriptor(), raw).Unknown() || report.Unknown() || nul != (report.CheckText() != nil) {
		t.Fatalf("%x: unknown %t, NUL %t, but the report is %+v", raw, unknown, nul, report)
	}
	if again, err := codec.Marshal(want); err != nil || !bytes.Equal(clean, again) {
		t.Fatalf("%x: sanitized to %x, but its value encodes to %x, %v", raw, clean, again, err)
	}
	if err := codec.Unmarshal(clean, got); err != nil || !codec.Equal(want, got) && !hasNegativeZero(want) {
		t.Fatalf("%x: sanitized to %v, %v; want %v", raw, got, err, want)
	}
}

func hasNegativeZero(m *sample) bool {
	return !protowalk.EachMessage(m.ProtoReflect(), func(m protoreflect.Message) bool {
		s, _ := m.Interface().(*sample)
		return math.Float32bits(s.GetSingle()) != 1<<31 && math.Float64bits(s.GetRatio()) != 1<<63
	})
}

func FuzzUntrustedBytes(f *testing.F) {
	for _, raw := range seeds(f) {
		f.Add(raw)
	}
	f.Fuzz(compare)
}

func TestMutatedBytesMatchRuntime(t *testing.T) {
	all, random := seeds(t), rand.New(rand.NewPCG(1, 2))
	for range 20_000 {
		raw := slices.Clone(all[random.IntN(len(all))])
		if random.IntN(2) == 0 {
			raw = append(raw, all[random.IntN(len(all))]...)
		}
		for n := random.IntN(3); n > 0 && len(raw) > 0; n-- {
			raw[random.IntN(len(raw))] ^= 1 << random.IntN(8)
		}
		compare(t, raw)
	}
}

func TestAppendMatchesRuntime(t *testing.T) {
	for _, m := range samples() {
		want, dynamic := deterministic(t, m), dynamicpb.NewMessage(sampleType.Descriptor())
		if err := codec.Unmarshal(want, dynamic); err != nil {
			t.Fatal(err)
		}
		for _, m := range []proto.Message{m, codec.Clone(m), dynamic, codec.Clone(dynamic)} {
			if got, err := codec.Append([]byte("before"), m); err != nil || string(got) != "before"+string(want) ||
				codec.Size(m) < len(want) {
				t.Errorf("%T %v: got %x, %v; want %x", m, m, got, err, want)
			}
		}
	}
	for m, isNil := range map[proto.Message]bool{nil: true, (*sample)(nil): true, &sample{}: false} {
		if raw, err := codec.Marshal(codec.Clone(m)); err != nil || len(raw) > 0 || (raw == nil) != isNil {
			t.Errorf("%#v: got %#v, %v", m, raw, err)
		}
	}
}

func TestNegativeZeroIsZeroWithEveryEncoder(t *testing.T) {
	zero := math.Copysign(0, -1)
	for _, labels := range []map[string]string{nil, {"a": "1", "b": "2"}} {
		m := &sample{Ratio: zero, Child: &sample{Single: float32(zero)}, Labels: labels}
		want := deterministic(t, &sample{Child: &sample{}, Labels: labels})
		for _, mt := range []protoreflect.MessageType{sampleType, dynamicpb.NewMessageType(sampleType.Descriptor())} {
			if got, _, err := codec.Sanitize(mt, deterministic(t, m)); err != nil || !bytes.Equal(got, want) {
				t.Errorf("%T with %v: got %x, %v; want %x", mt, labels, got, err, want)
			}
		}
		if got, err := codec.Marshal(m); err != nil || !bytes.Equal(got, want) || !math.Signbit(m.GetRatio()) {
			t.Errorf("%v: got %x, %v; want %x, and an unchanged message", m, got, err, want)
		}
	}
}

func TestAppendRefusesInvalidText(t *testing.T) {
	for _, m := range []*sample{
		{Text: "12345678\xff"}, {Distant: "\xff12345678"}, {Texts: []string{"a", "\xc3"}}, {Labels: map[string]string{"\xff": ""}},
		{ByNumber: map[int32]*sample{1: {First: &samplev1.Sample_Name{Name: "\xff"}}}}, {Any: &anypb.Any{TypeUrl: "\xff"}},
	} {
		if raw, err := codec.Marshal(m); err == nil {
			t.Errorf("encoded %x", raw)
		}
	}
}

func TestEveryByteOfTextIsChecked(t *testing.T) {
	for size := 1; size < 20; size++ {
		for at := range size {
			with := func(c string) *sample {
				return &sample{Text: strings.Repeat("a", at) + c + strings.Repeat("a", size-at-1)}
			}
			_, report, err := codec.AppendReport(nil, with("\x00"))
			if _, invalid := codec.Marshal(with("\x80")); invalid == nil || err != nil || report.CheckText() == nil {
				t.Errorf("byte %d of %d: %v, %v, %+v", at, size, invalid, err, report)
			}
		}
	}
}

func TestDeepNestingIsRefused(t *testing.T) {
	m := &sample{}
	for range protowire.DefaultRecursionLimit {
		m = &sample{Child: m}
	}
	raw := deterministic(t, m)
	if _, _, err := codec.Sanitize(sampleType, raw); err == nil || codec.UnmarshalUntrusted(raw, &sample{}) == nil {
		t.Error("a message beyond the runtime's limit was accepted")
	}
}

func TestUnmarshalKeepsFieldOfChangedType(t *testing.T) {
	m := &sample{}
	if err := codec.Unmarshal(field(3, []byte("was text")), m); err != nil || len(m.ProtoReflect().GetUnknown()) == 0 {
		t.Errorf("got %v, %v", m, err)
	}
}

func TestCanonicalIgnoresEncodingWithinAny(t *testing.T) {
	pack := func(value []byte) []byte {
		return deterministic(t, &sample{Any: &anypb.Any{TypeUrl: "type.googleapis.com/codec.sample.v1.Sample", Value: value}})
	}
	canonical := func(value ...byte) string { return string(codec.Canonical(sampleType, pack(pack(value)))) }
	if want := canonical(24, 1, 32, 1); canonical(32, 1, 24, 1) != want || canonical(32, 2, 24, 1) == want {
		t.Error("the result does not follow the value")
	}
}

// An allocation would mean that regular messages fall back to the runtime.
func TestRegularMessagesAllocateNothing(t *testing.T) {
	m, buffer := regular(), make([]byte, 0, 1024)
	if n := testing.AllocsPerRun(100, func() {
		raw, report, _ := codec.AppendReport(buffer, m)
		if err := report.CheckJSON(m, raw); err != nil {
			t.Error(err)
		}
		if clean, _, err := codec.Sanitize(sampleType, raw); err != nil || &codec.Canonical(sampleType, clean)[0] != &raw[0] {
			t.Errorf("the bytes were replaced: %v", err)
		}
	}); n > 0 {
		t.Errorf("%v allocations", n)
	}
}

// The length prefix grows by one byte at each of these sizes.
func TestWriterMatchesRuntime(t *testing.T) {
	for _, around := range []int{1 << 7, 1 << 14, 1 << 21} {
		for size := around - 6; size <= around; size++ {
			m := &sample{Text: "a", Large: 300, Child: &sample{Data: make([]byte, size)}, Unpacked: []uint64{7}}
			m.Children = []*sample{m.GetChild()}
			var w codec.Writer
			w.Text(1, m.GetText())
			w.Data(2, nil)
			w.Number(9, m.GetLarge())
			w.Message(15, m.GetChild())
			w.Trusted(16, m.GetChild())
			w.Fixed64(19, 7)
			if w.Err != nil || !bytes.Equal(w.Bytes, deterministic(t, m)) {
				t.Errorf("%d bytes: got %.40x, %v", size, w.Bytes, w.Err)
			}
			w.Message(16, &sample{Text: "\xff"})
			if w.Err == nil {
				t.Error("invalid text was written")
			}
		}
	}
}

func TestReaderAgreesWithRuntimeOnShortFields(t *testing.T) {
	for i := range 1 << 16 {
		raw := []byte{byte(i >> 8), byte(i), 1, 2, 3}
		field, wire, n := protowire.ConsumeField(raw)
		r := codec.Reader{Rest: raw, Data: raw, Number: 1}
		if ok := r.Next(); ok != (n > 0) {
			t.Fatalf("%x: Next returned %t", raw, ok)
		}
		if n < 0 {
			continue
		}
		_, _, start := protowire.ConsumeTag(raw)
		var data []byte
		var number uint64
		switch wire {
		case protowire.BytesType:
			data, _ = protowire.ConsumeBytes(raw[start:])
		case protowire.VarintType:
			number, _ = protowire.ConsumeVarint(raw[start:])
		default:
		}
		if r.Field != field || r.Number != number || !bytes.Equal(r.Data, data) || cap(r.Data) != len(data) || len(r.Rest) != len(raw)-n {
			t.Fatalf("%x: got %+v", raw, r)
		}
	}
}
