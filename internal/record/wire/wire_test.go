package wire_test

import (
	"bytes"
	"slices"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/record/wire"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func marshal(t testing.TB, m proto.Message) []byte {
	t.Helper()
	raw, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func change() *rkcyv1.Change {
	return &rkcyv1.Change{
		Key: "a key", After: &rkcyv1.Instance{Value: []byte("value"), Version: 300}, TxnId: make([]byte, 16),
		Attempt: 2, Visit: 3, EffectiveTimeMs: 1_700_000_000_000, Before: []byte{},
	}
}

// filled sets every field of m, so that new protocol fields are tested automatically.
func filled(m protoreflect.Message, depth int) proto.Message {
	for i := range m.Descriptor().Fields().Len() {
		fd := m.Descriptor().Fields().Get(i)
		n := fd.Number()
		raw := protowire.AppendVarint(protowire.AppendTag(nil, n, protowire.VarintType), uint64(n))
		switch {
		case fd.Message() != nil && depth == 0, fd.ContainingOneof() != nil && m.WhichOneof(fd.ContainingOneof()) != nil:
			continue
		case fd.Message() != nil:
			value, _ := proto.Marshal(filled(dynamicpb.NewMessage(fd.Message()), depth-1))
			raw = protowire.AppendBytes(protowire.AppendTag(nil, n, protowire.BytesType), value)
		case fd.Kind() == protoreflect.StringKind, fd.Kind() == protoreflect.BytesKind:
			raw = protowire.AppendString(protowire.AppendTag(nil, n, protowire.BytesType), string(fd.Name()))
		case fd.Kind() == protoreflect.Fixed64Kind:
			raw = protowire.AppendFixed64(protowire.AppendTag(nil, n, protowire.Fixed64Type), uint64(n))
		}
		if err := (proto.UnmarshalOptions{Merge: true}).Unmarshal(slices.Repeat(raw, 2), m.Interface()); err != nil {
			panic(err)
		}
	}
	return m.Interface()
}

func seed(f *testing.F) {
	for _, m := range []proto.Message{&rkcyv1.Change{}, &rkcyv1.Response{}, &rkcyv1.ProcessRecord{}, &rkcyv1.Visit{}, &rkcyv1.StepList{}} {
		full := marshal(f, filled(m.ProtoReflect(), 4))
		f.Add(full)
		f.Add(full[:len(full)-1])
		f.Add(slices.Repeat(full, 2))
		f.Add(protowire.AppendBytes([]byte{1<<3 | 2}, slices.Repeat(full, 2)))
		f.Add(bytes.ReplaceAll(full, []byte("command"), []byte("comman\xff")))
	}
	f.Add(protowire.AppendVarint(protowire.AppendTag(nil, 4, protowire.VarintType), 1<<40))
	f.Add(protowire.AppendString(protowire.AppendTag(nil, 1, protowire.BytesType), "\xff"))
	f.Add(protowire.AppendString(protowire.AppendTag(nil, 99, protowire.BytesType), "unknown"))
	f.Add([]byte{1<<3 | 2, 2, 7 << 3, 1}) // a nested field has a varint where a message is expected
	f.Add([]byte{})
}

// checkDecode compares the decoders with the library.
func checkDecode(t *testing.T, what string, raw []byte, names *wire.Names) {
	t.Helper()
	check := func(got proto.Message, err error) {
		want := got.ProtoReflect().New().Interface()
		if wantErr := proto.Unmarshal(raw, want); (err != nil) != (wantErr != nil) || err == nil && !proto.Equal(got, want) {
			t.Fatalf("%s: got %v, %v; protobuf makes %v, %v", what, got, err, want, wantErr)
		}
	}
	check(wire.Change(raw))
	check(wire.Response(raw))
	own := bytes.Clone(raw)
	record, err := wire.ProcessRecord(own, names)
	clear(own) // the record must not alias its input
	check(record, err)
}

// The decoders lose no field of an otherwise usual message, including fields added to the protocol later.
func TestDecodeEveryField(t *testing.T) {
	var names wire.Names
	messages := usual(5)
	visit := &rkcyv1.Visit{Txn: messages[2].(*rkcyv1.Transaction), Steps: messages[3].(*rkcyv1.StepList).GetSteps(), Target: &rkcyv1.Step{Key: "k"}}
	visit.Participants = messages[4].(*rkcyv1.Visit).GetParticipants()
	for _, m := range append(messages[:2], &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: visit}}) {
		vary(m.ProtoReflect(), func(what string) {
			if raw, err := proto.Marshal(m); err == nil {
				checkDecode(t, what, raw, &names)
			}
		})
	}
}

// FuzzDecode checks that the decoders agree with the protobuf library on any input.
func FuzzDecode(f *testing.F) {
	var names wire.Names
	seed(f)
	f.Fuzz(func(t *testing.T, raw []byte) { checkDecode(t, "any input", raw, &names) })
}

// FuzzKnown checks that Known agrees with reflection.
func FuzzKnown(f *testing.F) {
	seed(f)
	f.Fuzz(func(t *testing.T, raw []byte) {
		v := &rkcyv1.Visit{}
		if proto.Unmarshal(raw, v) != nil {
			return
		}
		raw = marshal(t, v)
		if got := wire.Known(v.ProtoReflect().Descriptor(), raw); got != (txnlimit.WithoutUnknown(v) == proto.Message(v)) {
			t.Errorf("known is %v for %v", got, v)
		}
	})
}

// Decoded slices alias the input, but appending to them cannot overwrite it.
func TestChangeAliasesInput(t *testing.T) {
	raw := marshal(t, change())
	c, err := wire.Change(raw)
	if err != nil {
		t.Fatal(err)
	}
	if v := c.GetAfter().GetValue(); cap(v) != len(v) {
		t.Errorf("the value has %d bytes of spare capacity", cap(v)-len(v))
	}
	if got := testing.AllocsPerRun(100, func() { _, _ = wire.Change(raw) }); got > 3 {
		t.Errorf("%.0f allocations; the change, its instance and its key need 3", got)
	}
}

func BenchmarkUnmarshal(b *testing.B) {
	raw := marshal(b, change())
	b.Run("fast", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			_, _ = wire.Change(raw)
		}
	})
	b.Run("protobuf", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			_ = proto.Unmarshal(raw, &rkcyv1.Change{})
		}
	})
}
