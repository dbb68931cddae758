package pgtype_test

import (
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/testkit/random"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/awkward"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/kinds"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/nested"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func everything() proto.Message { return new(kinds.Everything) }
func tree() proto.Message       { return new(nested.Tree) }
func place() proto.Message      { return new(awkward.Place) }

func codecOf(newMessage func() proto.Message) *pgtype.Codec {
	return pgtype.NewCodec(newMessage, numbersOf(newMessage())...)
}

// encode returns the row of a message.
func encode(codec *pgtype.Codec, m proto.Message) ([]any, error) {
	raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		return nil, err
	}
	var row rkcyimpl.Row
	err = codec.Encode(&row, raw)
	return row.Any(), err
}

// roundTrip encodes and decodes a message and checks the invariants of its row.
func roundTrip(t *testing.T, newMessage func() proto.Message, m proto.Message) []any {
	t.Helper()
	codec := codecOf(newMessage)
	row, err := encode(codec, m)
	if err != nil {
		t.Fatalf("Encode: %v\n%v", err, m)
	}
	fields := m.ProtoReflect().Descriptor().Fields()
	for i, value := range row {
		fd := fields.Get(i)
		if value == nil {
			if !pgtype.Nullable(fd) || m.ProtoReflect().Has(fd) {
				t.Errorf("column %s is NULL", fd.Name())
			}
			continue
		}
		want := map[string]string{
			pgtype.Text: "string", pgtype.Boolean: "bool", pgtype.Integer: "int32", pgtype.Bigint: "int64",
			pgtype.Real: "float32", pgtype.Double: "float64", pgtype.Bytea: "[]uint8", pgtype.JSONB: "[]uint8",
		}[pgtype.Type(fd)]
		if pgtype.Textual(fd) {
			continue
		}
		if got := fmt.Sprintf("%T", value); got != want {
			t.Errorf("column %s is a %s, want %s", fd.Name(), got, want)
		}
		if pgtype.Type(fd) == pgtype.JSONB {
			if text := value.([]byte); !json.Valid(text) || altered(text) {
				t.Errorf("column %s: PostgreSQL would reject or alter this JSON: %s", fd.Name(), text)
			}
		}
	}
	back, err := codec.Decode(row)
	if err != nil {
		t.Fatalf("Decode: %v\n%v", err, m)
	}
	if !proto.Equal(m, back) {
		for i := range fields.Len() { // show the smallest part that differs
			fd := fields.Get(i)
			a, b := m.ProtoReflect(), back.ProtoReflect()
			if a.Has(fd) != b.Has(fd) || !a.Get(fd).Equal(b.Get(fd)) {
				t.Errorf("field %s\n is %v\nwas %v\nrow %s", fd.Name(), b.Get(fd), a.Get(fd), row[i])
			}
		}
		t.FailNow()
	}
	return row
}

// altered reports whether a JSON text contains NUL or the number -0, which PostgreSQL does not
// preserve.
func altered(text []byte) bool {
	decoder := json.NewDecoder(strings.NewReader(string(text)))
	decoder.UseNumber()
	for {
		token, err := decoder.Token()
		if err != nil {
			return false
		}
		if s, ok := token.(string); ok && strings.Contains(s, "\x00") || token == json.Number("-0") {
			return true
		}
	}
}

func TestRoundTripRandom(t *testing.T) {
	count := 3000
	if testing.Short() {
		count = 300
	}
	for seed := range count {
		r := rand.New(rand.NewPCG(uint64(seed), 7))
		for _, newMessage := range []func() proto.Message{everything, tree, place} {
			m := newMessage()
			random.Message(r, m)
			roundTrip(t, newMessage, m)
			if t.Failed() {
				t.Fatalf("seed %d", seed)
			}
		}
	}
}

func TestZeroValues(t *testing.T) {
	row := roundTrip(t, everything, &kinds.Everything{})
	want := []any{
		"", false, int32(0), int32(0), int32(0), int64(0), int64(0), int64(0), int64(0), int64(0), "0", "0",
		float32(0), float64(0), "", []byte{}, int32(0),
		nil, nil, nil, nil, nil, nil, nil, nil, nil, nil,
	}
	for range 7 {
		want = append(want, []byte("[]"))
	}
	if !reflect.DeepEqual(row, want) {
		t.Errorf("row %#v\nwant %#v", row, want)
	}
	// A column that was added later is NULL in old rows.
	back, err := codecOf(everything).Decode(make([]any, len(row)))
	if err != nil || !proto.Equal(back, &kinds.Everything{}) {
		t.Errorf("%v, %v", back, err)
	}
}

// Zero and unset are distinct for fields with explicit presence.
func TestPresence(t *testing.T) {
	row := roundTrip(t, everything, &kinds.Everything{
		MaybeBool: proto.Bool(false), MaybeString: proto.String(""), MaybeBytes: []byte{}, MaybeUint64: proto.Uint64(0),
	})
	for i, fd := range numbersOf(everything()) {
		if slices.Contains([]protowire.Number{22, 31, 35, 36}, fd) && row[i] == nil {
			t.Errorf("field %d is NULL", fd)
		}
	}
	for _, m := range []*nested.Tree{
		{Fruit: &nested.Tree_Apple{}}, {Fruit: &nested.Tree_Pear{}}, {Fruit: &nested.Tree_Fig{Fig: []byte{}}},
		{Fruit: &nested.Tree_Plum{Plum: &nested.Tree_Leaf{}}}, {Leaf: &nested.Tree_Leaf{}}, {Value: structpb.NewNullValue()},
	} {
		roundTrip(t, tree, m)
	}
}

func TestExtremes(t *testing.T) {
	roundTrip(t, everything, &kinds.Everything{
		AnInt32: math.MinInt32, AUint32: math.MaxUint32, AnInt64: math.MinInt64, AUint64: math.MaxUint64, AFixed64: math.MaxUint64,
		AFloat: float32(math.Inf(-1)), ADouble: math.NaN(), AnEnum: -5, ManyUint64: []uint64{math.MaxUint64},
		ManyDouble: []float64{math.Inf(1), math.NaN(), math.SmallestNonzeroFloat64},
		AString:    strings.Repeat("ü", 1<<19), SomeBytes: []byte{0, 255},
	})
}

// Text that a column cannot store is rejected, and the error names the field.
func TestEncodeRejectsUnstorableText(t *testing.T) {
	codec := codecOf(everything)
	for want, m := range map[string]*kinds.Everything{
		"column a_string of golden.kinds.Everything: the text contains a NUL character": {AString: "a\x00b"},
		"column id of golden.kinds.Everything: the text contains a NUL character":       {Id: "\x00"},
	} {
		if _, err := encode(codec, m); err == nil || err.Error() != want {
			t.Errorf("error %v, want %s", err, want)
		}
	}
}

// Values that jsonb cannot store round-trip through the wire format.
func TestWireForm(t *testing.T) {
	deep := &nested.Tree_Leaf{Name: "bottom"}
	for range 400 {
		deep = &nested.Tree_Leaf{Below: []*nested.Tree_Leaf{deep}}
	}
	for name, c := range map[string]struct {
		m    *nested.Tree
		wire bool
	}{
		"plain":                {&nested.Tree{Leaf: &nested.Tree_Leaf{Name: "a"}}, false},
		"NUL":                  {&nested.Tree{Leaf: &nested.Tree_Leaf{Name: "a\x00"}}, true},
		"escaped backslash":    {&nested.Tree{Leaf: &nested.Tree_Leaf{Name: `\n`}}, false},
		"deep":                 {&nested.Tree{Leaf: deep}, true},
		"brackets in a string": {&nested.Tree{Leaf: &nested.Tree_Leaf{Name: strings.Repeat(`{["`, 300)}}, false},
		"NUL in a list":        {&nested.Tree{Leaves: []*nested.Tree_Leaf{{}, {Name: "\x00"}}}, true},
		"NUL in a map's key":   {&nested.Tree{Labels: map[string]string{"\x00": ""}}, true},
		"map":                  {&nested.Tree{ByNumber: map[int32]*nested.Tree_Leaf{-1: {}, 2: {}}}, false},
		"unknown Any":          {&nested.Tree{Tag: &anypb.Any{TypeUrl: "x/y", Value: []byte{1}}}, true},
		"Any": {&nested.Tree{Tag: &anypb.Any{TypeUrl: "x/google.protobuf.StringValue", Value: []byte{10, 1, 'a'}}},
			false},
		"Any of a newer type":   {&nested.Tree{Tag: &anypb.Any{TypeUrl: "x/google.protobuf.StringValue", Value: []byte{16, 1}}}, true},
		"Timestamp":             {&nested.Tree{Parent: &nested.Tree{Planted: &timestamppb.Timestamp{Seconds: 1}}}, false},
		"Timestamp past 9999":   {&nested.Tree{Parent: &nested.Tree{Planted: &timestamppb.Timestamp{Seconds: math.MaxInt64}}}, true},
		"Value NaN":             {&nested.Tree{Value: structpb.NewNumberValue(math.NaN())}, true},
		"Value -0":              {&nested.Tree{Value: structpb.NewNumberValue(math.Copysign(0, -1))}, true},
		"Value -0.5":            {&nested.Tree{Value: structpb.NewNumberValue(-0.5)}, false},
		"Value without a kind":  {&nested.Tree{Value: &structpb.Value{}}, true},
		"like the wire form":    {&nested.Tree{Labels: map[string]string{"@wire": "AA=="}}, true},
		"nearly the wire form":  {&nested.Tree{Labels: map[string]string{"@wire": "!"}}, false},
		"more than a wire form": {&nested.Tree{Labels: map[string]string{"@wire": "AA==", "b": ""}}, false},
	} {
		t.Run(name, func(t *testing.T) {
			row := roundTrip(t, tree, c.m)
			wire := false
			for _, v := range row {
				text, _ := v.([]byte)
				var object map[string]string
				if json.Unmarshal(text, &object) == nil && len(object) == 1 && object["@wire"] != "" && object["@wire"] != "!" {
					wire = true
				}
			}
			if wire != c.wire {
				t.Errorf("wire form: %v, want %v", wire, c.wire)
			}
		})
	}
}

// Queries and migrations depend on the exact text of a jsonb column.
func TestJSONText(t *testing.T) {
	for want, c := range map[string]struct {
		m      proto.Message
		number protowire.Number
	}{
		`[1,0,7]`:                         {&kinds.Everything{ManyEnum: []kinds.Colour{kinds.Colour_COLOUR_RED, 0, 7}}, 57},
		`["18446744073709551615"]`:        {&kinds.Everything{ManyUint64: []uint64{math.MaxUint64}}, 51},
		`["AAE="]`:                        {&kinds.Everything{ManyBytes: [][]byte{{0, 1}}}, 56},
		`{"1":{"name":"a \\\"b"},"2":{}}`: {&nested.Tree{ByNumber: map[int32]*nested.Tree_Leaf{2: {}, 1: {Name: `a \"b`}}}, 5},
		`{"by_number":{"1":{}},"by_bool":{"true":"AA=="}}`: {&nested.Tree{Parent: &nested.Tree{
			ByNumber: map[int32]*nested.Tree_Leaf{1: {}}, ByBool: map[bool][]byte{true: {0}}}}, 17},
		`["a"]`:                              {&awkward.Place{Tags: []string{"a"}}, 2},
		`{"region":"a"}`:                     {&awkward.Place{Address: &awkward.Place_Address{Region: "a"}}, 4},
		`{"@wire":"IgMKAWE="}`:               {&awkward.Place{Address: &awkward.Place_Address{State: "a"}}, 4},
		`{"planted":"1970-01-01T00:00:01Z"}`: {&nested.Tree{Parent: &nested.Tree{Planted: &timestamppb.Timestamp{Seconds: 1}}}, 17},
		`null`:                               {&nested.Tree{Value: structpb.NewNullValue()}, 15},
	} {
		newMessage := func() proto.Message { return c.m.ProtoReflect().New().Interface() }
		row, err := encode(pgtype.NewCodec(newMessage, c.number), c.m)
		if err != nil || string(row[0].([]byte)) != want {
			t.Errorf("%s, %v; want %s", row, err, want)
		}
	}
}

// Decode accepts JSON with PostgreSQL's spacing and key order, and with fields from newer programs.
func TestDecodeAcceptsPostgreSQLJSON(t *testing.T) {
	codec := pgtype.NewCodec(tree, 2, 4)
	back, err := codec.Decode([]any{[]byte(`{ "unknown" : 1, "name": "n", "below": [ {"name": "b"} ] }`), `{"b": "2", "a": "1"}`})
	want := &nested.Tree{
		Leaf:   &nested.Tree_Leaf{Name: "n", Below: []*nested.Tree_Leaf{{Name: "b"}}},
		Labels: map[string]string{"a": "1", "b": "2"},
	}
	if err != nil || !proto.Equal(back, want) {
		t.Errorf("%v, %v", back, err)
	}
}

func TestDecodeRejectsInvalidValues(t *testing.T) {
	for name, c := range map[string]struct {
		newMessage func() proto.Message
		number     int32
		value      any
		want       string
	}{
		"int for a string": {everything, 15, int32(1), "column a_string of golden.kinds.Everything: cannot convert int32 to string"},
		"too large": {everything, 3, int64(1) << 40,
			"column an_int32 of golden.kinds.Everything: 1099511627776 is not between -2147483648 and 2147483647"},
		"negative unsigned":   {everything, 6, int64(-1), "column a_uint32 of golden.kinds.Everything: -1 is not between 0 and 4294967295"},
		"text for an integer": {everything, 8, "8", "column an_int64 of golden.kinds.Everything: a value of type string is not an integer"},
		"no number": {everything, 11, "x",
			`column a_uint64 of golden.kinds.Everything: strconv.ParseUint: parsing "x": invalid syntax`},
		"no JSON":        {tree, 2, []byte(`{"name":`), "column leaf of golden.nested.Tree: the value is not JSON"},
		"JSON that ends": {tree, 2, []byte(`{}, "id": "x"`), "column leaf of golden.nested.Tree: the value is not JSON"},
		"no text":        {tree, 2, 5, "column leaf of golden.nested.Tree: a value of type int is not JSON text"},
	} {
		t.Run(name, func(t *testing.T) {
			m, err := pgtype.NewCodec(c.newMessage, numbersOf(c.newMessage())[0], protowire.Number(c.number)).Decode([]any{nil, c.value})
			if err == nil || err.Error() != c.want {
				t.Errorf("%v, error %v\nwant %s", m, err, c.want)
			}
		})
	}
	if _, err := codecOf(tree).Decode([]any{nil}); err == nil {
		t.Error("a row that is too short was accepted")
	}
	_, err := pgtype.NewCodec(tree, 7, 8).Decode([]any{"a", int64(1)})
	if want := "column pear of golden.nested.Tree: only one member of oneof fruit may have a value, " +
		"but apple is already set"; err == nil || err.Error() != want {
		t.Errorf("error %v\nwant %s", err, want)
	}
}

func TestNewCodecPanicsOnMissingField(t *testing.T) {
	defer func() {
		if got := fmt.Sprint(recover()); got != "column: message golden.nested.Tree has no field with number 99" {
			t.Errorf("panic %q", got)
		}
	}()
	pgtype.NewCodec(tree, 99)
}

// Only the fields passed to NewCodec are converted.
func TestSomeColumns(t *testing.T) {
	codec := pgtype.NewCodec(everything, 15, 1)
	row, err := encode(codec, &kinds.Everything{Id: "i", AString: "s", ABool: true})
	if err != nil || !reflect.DeepEqual(row, []any{"s", "i"}) {
		t.Fatalf("%v, %v", row, err)
	}
	if back, err := codec.Decode(row); err != nil || !proto.Equal(back, &kinds.Everything{Id: "i", AString: "s"}) {
		t.Errorf("%v, %v", back, err)
	}
}

// Decoded bytes are copied, because drivers reuse their buffers.
func TestDecodeCopiesBytes(t *testing.T) {
	codec := pgtype.NewCodec(everything, 16)
	buffer := []byte("abc")
	back, err := codec.Decode([]any{buffer})
	if err != nil {
		t.Fatal(err)
	}
	buffer[0] = 'x'
	if got := back.(*kinds.Everything).GetSomeBytes(); string(got) != "abc" {
		t.Errorf("%q", got)
	}
}

// FuzzDecode passes arbitrary bytes to every column. Any value that decodes must survive another
// round trip.
func FuzzDecode(f *testing.F) {
	f.Add("text", []byte(`{"name": "a"}`), int64(1), 1.5, true)
	f.Add("18446744073709551615", []byte(`{"@wire": "EgMKAWE="}`), int64(-1), math.NaN(), false)
	f.Add("", []byte(`[{"below":[{}]}]`), int64(math.MaxInt64), 0.0, false)
	f.Add("\x00", []byte(`{"@wire":"!!"}`), int64(0), 1e308, true)
	f.Fuzz(func(t *testing.T, text string, raw []byte, n int64, x float64, b bool) {
		for _, newMessage := range []func() proto.Message{everything, tree} {
			fields := newMessage().ProtoReflect().Descriptor().Fields()
			for i := range fields.Len() {
				codec := pgtype.NewCodec(newMessage, fields.Get(i).Number())
				for _, value := range []any{text, raw, n, int32(n), x, float32(x), b} {
					m, err := codec.Decode([]any{value})
					if err != nil {
						continue
					}
					row, err := encode(codec, m)
					if err != nil {
						if s, ok := value.(string); ok && (strings.Contains(s, "\x00") || strings.ToValidUTF8(s, "") != s) {
							continue // PostgreSQL cannot return this text
						}
						t.Fatalf("field %s took %q but cannot be stored: %v", fields.Get(i).Name(), value, err)
					}
					// The first round trip drops unknown fields, which have no JSON form.
					for first := true; ; first = false {
						again, err := codec.Decode(row)
						if err != nil {
							t.Fatalf("field %s: %v is stored as %q, which does not decode: %v", fields.Get(i).Name(), m, row, err)
						}
						if !first {
							if !proto.Equal(m, again) {
								t.Fatalf("field %s: %v became %v", fields.Get(i).Name(), m, again)
							}
							break
						}
						m = again
						if row, err = encode(codec, m); err != nil {
							t.Fatalf("field %s: %v is not stored again: %v", fields.Get(i).Name(), m, err)
						}
					}
				}
			}
		}
	})
}

// numbersOf returns the numbers of all fields.
func numbersOf(m proto.Message) (numbers []protowire.Number) {
	fields := m.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		numbers = append(numbers, fields.Get(i).Number())
	}
	return numbers
}

// The generator rejects optional keys, but the codec does not rely on that.
func TestUnsetKeyIsNullInEveryColumn(t *testing.T) {
	options := &descriptorpb.FieldOptions{}
	proto.SetExtension(options, rkcyv1.E_Field, &rkcyv1.FieldOptions{Key: true, Column: []*rkcyv1.Column{{Name: "shop"}, {Name: "sku"}}})
	text := descriptorpb.FieldDescriptorProto_TYPE_STRING.Enum()
	file, err := protodesc.NewFile(&descriptorpb.FileDescriptorProto{ // proto2, so every field has presence
		Name: new("stock.proto"),
		MessageType: []*descriptorpb.DescriptorProto{{Name: new("Stock"), Field: []*descriptorpb.FieldDescriptorProto{
			{Name: new("id"), Number: new(int32(1)), Type: text, Options: options},
			{Name: new("note"), Number: new(int32(2)), Type: text},
		}}},
	}, nil)
	if err != nil {
		t.Fatal(err)
	}
	desc := file.Messages().Get(0)
	codec := codecOf(func() proto.Message { return dynamicpb.NewMessage(desc) })
	m := dynamicpb.NewMessage(desc)
	m.Set(desc.Fields().ByName("note"), protoreflect.ValueOfString("fragile"))
	row, err := encode(codec, m)
	if want := []any{nil, nil, "fragile"}; err != nil || !slices.Equal(row, want) {
		t.Fatalf("Encode = %v, %v; want %v", row, err, want)
	}
	if back, err := codec.Decode(row); err != nil || !proto.Equal(back, m) {
		t.Errorf("Decode = %v, %v; want %v", back, err, m)
	}
}
