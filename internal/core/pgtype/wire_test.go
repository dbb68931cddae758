package pgtype_test

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/testkit/random"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/nested"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// parsed returns a row whose JSON is decoded, so that the order of keys does not count.
func parsed(row []any) []any {
	for i, v := range row {
		if text, ok := v.([]byte); ok && json.Valid(text) {
			d := json.NewDecoder(bytes.NewReader(text))
			d.UseNumber()
			row[i] = nil
			_ = d.Decode(&row[i]) // it is valid
		}
		row[i] = fmt.Sprintf("%#v", row[i]) // NaN equals itself, and maps are sorted
	}
	return row
}

// codecs encodes all fields of a type, with and without protojson.
type codecs struct{ direct, reference *pgtype.Codec }

func codecsOf(newMessage func() proto.Message) codecs {
	return codecs{codecOf(newMessage), codecOf(newMessage).WithoutPlans()}
}

func sameJSON(t *testing.T, c codecs, m proto.Message) {
	t.Helper()
	got, err := encode(c.direct, m)
	want, wantErr := encode(c.reference, m)
	if (err != nil) != (wantErr != nil) || err == nil && !slices.Equal(parsed(got), parsed(want)) {
		t.Fatalf("got %v, %v\nprotojson gives %v, %v\n%v", got, err, want, wantErr, m)
	}
}

// The output is protojson's, apart from the order of keys.
func TestPlansMatchProtojson(t *testing.T) {
	types := map[codecs]func() proto.Message{codecsOf(everything): everything, codecsOf(tree): tree}
	for seed := range 1000 {
		r := rand.New(rand.NewPCG(uint64(seed), 11))
		for codec, newMessage := range types {
			m := newMessage()
			random.Message(r, m)
			sameJSON(t, codec, m)
			if t.Failed() {
				t.Fatalf("seed %d", seed)
			}
		}
	}
}

func TestPlansOfNumbersAndTexts(t *testing.T) {
	floats := []float64{
		0, math.Copysign(0, -1), 1, -1.5, 1e-6, 9.9e-7, 1e-7, 1e-10, 1e20, 1e21, 1e22, 1.7e308, 5e-324,
		math.MaxFloat32, math.SmallestNonzeroFloat32, math.NaN(), math.Inf(1), math.Inf(-1), 0.1, 1 << 53, 123456789.123,
	}
	texts := []string{
		"", "plain", "\"\\/\b\f\n\r\t\x01\x1f\x7f", "ünïcödé 😀 \u2028\u2029", "<&>", `\u0000`, "@wire", "a\x00b",
		"\xff", "\xed\xa0\x80",
	}
	newMessage := allKinds(t)
	codec := codecsOf(newMessage)
	set := func(name string, v protoreflect.Value) {
		t.Helper()
		m := newMessage().ProtoReflect()
		m.Mutable(m.Descriptor().Fields().ByName(protoreflect.Name(name))).List().Append(v)
		sameJSON(t, codec, m.Interface())
	}
	for _, f := range floats {
		set("many_double", protoreflect.ValueOfFloat64(f))
		set("many_float", protoreflect.ValueOfFloat32(float32(f)))
	}
	for _, s := range texts {
		set("many_string", protoreflect.ValueOfString(s))
	}
	for seed := range 1000 {
		m := newMessage()
		random.Message(rand.New(rand.NewPCG(uint64(seed), 13)), m)
		sameJSON(t, codec, m)
	}
}

// allKinds returns a recursive message type with lists and maps of every scalar kind.
func allKinds(t *testing.T) func() proto.Message {
	t.Helper()
	const full = ".plans.All"
	all := &descriptorpb.DescriptorProto{Name: proto.String("All")}
	add := func(name string, label descriptorpb.FieldDescriptorProto_Label, kind protoreflect.Kind, typeName string) {
		f := &descriptorpb.FieldDescriptorProto{
			Name: proto.String(name), Number: proto.Int32(int32(len(all.GetField()) + 1)), Label: label.Enum(),
			Type: descriptorpb.FieldDescriptorProto_Type(kind).Enum(),
		}
		if typeName != "" {
			f.TypeName = proto.String(typeName)
		}
		all.Field = append(all.Field, f)
	}
	for kind := protoreflect.DoubleKind; kind <= protoreflect.Sint64Kind; kind++ {
		if kind == protoreflect.GroupKind || kind == protoreflect.MessageKind || kind == protoreflect.EnumKind {
			continue
		}
		add("one_"+kind.String(), descriptorpb.FieldDescriptorProto_LABEL_OPTIONAL, kind, "")
		add("many_"+kind.String(), descriptorpb.FieldDescriptorProto_LABEL_REPEATED, kind, "")
		if kind == protoreflect.BytesKind || kind == protoreflect.FloatKind || kind == protoreflect.DoubleKind {
			continue // not valid as map keys
		}
		name := kind.String()
		entry := strings.ToUpper(name[:1]) + name[1:]
		all.NestedType = append(all.NestedType, &descriptorpb.DescriptorProto{
			Name: proto.String("By" + entry + "Entry"), Options: &descriptorpb.MessageOptions{MapEntry: proto.Bool(true)},
			Field: []*descriptorpb.FieldDescriptorProto{
				{
					Name: proto.String("key"), Number: proto.Int32(1),
					Label: descriptorpb.FieldDescriptorProto_LABEL_OPTIONAL.Enum(),
					Type:  descriptorpb.FieldDescriptorProto_Type(kind).Enum(),
				},
				{
					Name: proto.String("value"), Number: proto.Int32(2),
					Label: descriptorpb.FieldDescriptorProto_LABEL_OPTIONAL.Enum(),
					Type:  descriptorpb.FieldDescriptorProto_TYPE_FLOAT.Enum(),
				},
			},
		})
		add("by_"+name, descriptorpb.FieldDescriptorProto_LABEL_REPEATED, protoreflect.MessageKind, full+".By"+entry+"Entry")
	}
	add("own", descriptorpb.FieldDescriptorProto_LABEL_OPTIONAL, protoreflect.MessageKind, full)
	file, err := protodesc.NewFile(&descriptorpb.FileDescriptorProto{
		Name: proto.String("plans.proto"), Package: proto.String("plans"), Syntax: proto.String("proto3"),
		MessageType: []*descriptorpb.DescriptorProto{all},
	}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return func() proto.Message { return dynamicpb.NewMessage(file.Messages().Get(0)) }
}

// Beyond the maximum depth, both encoders use the wire format.
func TestPlansOfDeepMessages(t *testing.T) {
	codec := codecsOf(tree)
	for _, depth := range []int{1, 100, 127, 128, 129, 254, 255, 256, 257, 300, 2000} {
		leaf := &nested.Tree_Leaf{Name: "end"}
		chain := leaf
		for range depth {
			leaf = &nested.Tree_Leaf{Below: []*nested.Tree_Leaf{leaf}}
			chain = &nested.Tree_Leaf{Named: map[string]*nested.Tree_Leaf{"x": chain}}
		}
		sameJSON(t, codec, &nested.Tree{Id: "1", Leaf: leaf, ByNumber: map[int32]*nested.Tree_Leaf{3: chain}})
	}
}

// The fast path is used wherever possible.
func TestPlannedFields(t *testing.T) {
	for name, newMessage := range map[string]func() proto.Message{"everything": everything, "tree": tree} {
		codec := codecOf(newMessage)
		planned := codec.Planned()
		fields := newMessage().ProtoReflect().Descriptor().Fields()
		for i := range fields.Len() {
			fd := fields.Get(i)
			if pgtype.Type(fd) != pgtype.JSONB {
				continue
			}
			value := fd
			if fd.IsMap() {
				value = fd.MapValue()
			}
			if want := value.Message() == nil; want && !slices.Contains(planned, string(fd.Name())) {
				t.Errorf("%s: %s has no plan", name, fd.Name())
			}
			if value.Message() != nil && value.Message().FullName().Parent() == "google.protobuf" &&
				slices.Contains(planned, string(fd.Name())) {
				t.Errorf("%s: %s has a plan, but needs special JSON encoding", name, fd.Name())
			}
		}
		t.Log(name, planned)
	}
}

// Any bytes that the runtime accepts give the row of the value that it reads. Two encodings in a row have fields out of
// order, lists in two parts, messages to merge, and several members of a oneof. A single one with a flipped bit may still
// be regular, and is then read without the runtime.
func TestUnusualEncodingsGiveTheSameRow(t *testing.T) {
	for _, newMessage := range []func() proto.Message{everything, tree, allKinds(t)} {
		codec := codecOf(newMessage)
		for seed := range 450 {
			r := rand.New(rand.NewPCG(uint64(seed), 17))
			var raw []byte
			for range 2 - seed%3/2 {
				m := newMessage()
				random.Message(r, m)
				raw, _ = proto.MarshalOptions{}.MarshalAppend(raw, m)
			}
			if seed%3 > 0 && len(raw) > 0 {
				raw[r.IntN(len(raw))] ^= 1 << r.IntN(8)
			}
			var row rkcyimpl.Row
			err := codec.Encode(&row, raw)
			m := newMessage()
			wantErr := proto.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(raw, m)
			var want []any
			if wantErr == nil {
				want, wantErr = encode(codec, m)
			}
			if (err != nil) != (wantErr != nil) || err == nil && !slices.Equal(parsed(row.Any()), parsed(want)) {
				t.Fatalf("seed %d: got %v, %v\nwant %v, %v", seed, row.Any(), err, want, wantErr)
			}
		}
	}
}

func TestEncodeDoesNotAllocate(t *testing.T) {
	mapping := nested.TreeMapping()
	raw, err := proto.Marshal(&nested.Tree{
		Id: "oak", Leaf: &nested.Tree_Leaf{Name: "a name"}, Labels: map[string]string{"colour": "red", "size": "large"},
		Fruit: &nested.Tree_Pear{Pear: 1000}, Planted: &timestamppb.Timestamp{Seconds: 1e9},
	})
	var row rkcyimpl.Row
	if n := testing.AllocsPerRun(10, func() { err = cmp.Or(err, mapping.EncodeRow(&row, "oak", raw)) }); n > 0 || err != nil {
		t.Errorf("%v allocations, %v", n, err)
	}
}
