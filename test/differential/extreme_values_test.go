package differential

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// noise returns n letters and digits that PostgreSQL cannot compress.
func noise(n int) string {
	const alphabet = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"
	r, b := rand.New(rand.NewPCG(uint64(n), 7)), make([]byte, n)
	for i := range b {
		b[i] = alphabet[r.IntN(len(alphabet))]
	}
	return string(b)
}

var (
	// extremeTexts goes to every string field.
	extremeTexts = []string{
		"", " ", "\x00", "a\x00b", "\xff", "\xed\xa0\x80", "\U0010FFFF\uFFFE", "\\N", "\\.\r\n\t", `'"\`, `\u0000`,
		"a/b%2F", `{"@wire":"AA=="}`, strings.Repeat("\U0001F600", 128), noise(513), noise(2800), noise(9000),
	}
	// extremeForms goes to the fields whose columns parse their text.
	extremeForms = []string{
		"0", "-0", "+1", "007", "32767", "32768", "-2147483648", "2147483648", "9223372036854775807", "-9223372036854775809",
		"NaN", "Infinity", "-Infinity", ".5", "5.", "0.9999", "0.99995", "99999999.99", "99999999.995", "9999999999.99",
		"1e10", "1e131071", "1e131072", "1e-16383", "1e-16384", "0e131072", "1e2147483648", "1_000", "0x10",
		"infinity", "-infinity", "0000-12-31", "0001-01-01", "9999-12-31", "2026-02-29", "0001-01-01T00:00:00Z",
		"0001-01-01T00:00:00+23:59",
		"9999-12-31T23:59:59.999999999Z", "2016-12-31T23:59:60Z", "FFFFFFFF-FFFF-FFFF-FFFF-FFFFFFFFFFFF",
		"{}", "{NULL}", `{"",""}`, `{{a}}`, `{a\,b}`, "{" + noise(21) + "}", "[1:1]={a}",
		"null", `"\u0000"`, `"\ud800"`, `"\ud83d\ude00"`, `{"a":1e999999,"a":1}`, "[-0.0,1E+400]",
		"[" + strings.Repeat("1e131071,", 5000) + "1]",
		strings.Repeat("[", 256) + strings.Repeat("]", 256), strings.Repeat("[", 9000) + strings.Repeat("]", 9000),
	}
	// extremeIntegers includes the limits of a Timestamp's seconds.
	extremeIntegers = []int64{
		0, -1, math.MaxInt16 + 1, 999_999_999, math.MaxInt32, math.MinInt32, -62135596800, -62135596801, 253402300799,
		253402300800, math.MaxInt64, math.MinInt64,
	}
	extremeFloats = []float64{
		math.Copysign(0, -1), math.NaN(), math.Inf(1), math.Inf(-1), math.MaxFloat64, math.SmallestNonzeroFloat64,
		math.MaxFloat32, math.SmallestNonzeroFloat32,
	}
)

// leaf is a place in an instance that holds a scalar, or one column of a composite key.
type leaf struct {
	name string
	fd   protoreflect.FieldDescriptor
	set  func(protoreflect.Message, protoreflect.Value)
}

// leavesOf returns the leaves of a message, down to the given number of nested messages.
func leavesOf(desc protoreflect.MessageDescriptor, depth int) (all []leaf) {
	for i := range desc.Fields().Len() {
		fd := desc.Fields().Get(i)
		if !fieldOptions(fd).GetTransient() {
			all = append(all, leavesOfField(fd, depth)...)
		}
	}
	return all
}

func leavesOfField(fd protoreflect.FieldDescriptor, depth int) (all []leaf) {
	type (
		message = protoreflect.Message
		value   = protoreflect.Value
	)
	name, item := string(fd.Name()), fd
	set := func(m message, v value) { m.Set(fd, v) }
	open := func(m message) message { return m.Mutable(fd).Message() }
	switch columns := pgtype.Described(fd); {
	case fd.IsMap():
		item = fd.MapValue()
		set = func(m message, v value) { m.Mutable(fd).Map().Set(fd.MapKey().Default().MapKey(), v) }
		open = func(m message) message { return m.Mutable(fd).Map().Mutable(fd.MapKey().Default().MapKey()).Message() }
		all = append(all, leaf{name + " key", fd.MapKey(), func(m message, v value) {
			element := m.Mutable(fd).Map().NewValue()
			if _, isStruct := m.Interface().(*structpb.Struct); isStruct { // an empty Value is refused
				element = protoreflect.ValueOfMessage(structpb.NewNullValue().ProtoReflect())
			}
			m.Mutable(fd).Map().Set(v.MapKey(), element)
		}})
	case fd.IsList():
		set = func(m message, v value) { m.Mutable(fd).List().Append(v) }
		open = func(m message) message { return m.Mutable(fd).List().AppendMutable().Message() }
	case len(columns) > 1:
		for i, c := range columns {
			all = append(all, leaf{name + " " + c.GetName(), fd, func(m message, v value) {
				if parts, err := txn.SplitKey(m.Get(fd).String(), len(columns)); err == nil {
					parts[i] = v.String()
					m.Set(fd, protoreflect.ValueOfString(txn.JoinKey(parts...)))
				}
			}})
		}
	}
	if item.Message() == nil {
		return append(all, leaf{name, item, set})
	}
	if depth > 0 {
		for _, l := range leavesOf(item.Message(), depth-1) {
			all = append(all, leaf{name + "." + l.name, l.fd, func(m message, v value) { l.set(open(m), v) }})
		}
	}
	return all
}

func fieldOptions(fd protoreflect.FieldDescriptor) *rkcyv1.FieldOptions {
	options, _ := proto.GetExtension(fd.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions)
	return options
}

// isText reports whether the leaf's values have a length.
func (l leaf) isText() bool {
	return l.fd.Kind() == protoreflect.StringKind || l.fd.Kind() == protoreflect.BytesKind
}

// text converts a text to the type of the leaf.
func (l leaf) text(s string) protoreflect.Value {
	if l.fd.Kind() == protoreflect.BytesKind {
		return protoreflect.ValueOfBytes([]byte(s))
	}
	return protoreflect.ValueOfString(s)
}

// extremes returns the values to try.
func (l leaf) extremes() (all []protoreflect.Value) {
	switch kind := l.fd.Kind(); {
	case l.isText():
		texts := extremeTexts
		isPlain := func(typ string) bool { return strings.HasPrefix(typ, "character") && !strings.HasSuffix(typ, "[]") }
		if pgtype.Textual(l.fd) && !isPlain(pgtype.Described(l.fd)[0].GetType()) {
			texts = slices.Concat(texts, extremeForms)
		}
		for _, s := range texts {
			all = append(all, l.text(s))
		}
	case kind == protoreflect.BoolKind:
		all = append(all, protoreflect.ValueOfBool(true))
	case kind == protoreflect.FloatKind:
		for _, f := range extremeFloats {
			all = append(all, protoreflect.ValueOfFloat32(float32(f)))
		}
	case kind == protoreflect.DoubleKind:
		for _, f := range extremeFloats {
			all = append(all, protoreflect.ValueOfFloat64(f))
		}
	default:
		for _, n := range extremeIntegers {
			all = append(all, integerOf(l.fd, n))
		}
	}
	return all
}

// integerOf truncates n to the type of an integer or enum field.
func integerOf(fd protoreflect.FieldDescriptor, n int64) protoreflect.Value {
	switch fd.Kind() {
	case protoreflect.EnumKind:
		return protoreflect.ValueOfEnum(protoreflect.EnumNumber(n))
	case protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Sfixed32Kind:
		return protoreflect.ValueOfInt32(int32(n))
	case protoreflect.Uint32Kind, protoreflect.Fixed32Kind:
		return protoreflect.ValueOfUint32(uint32(n))
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		return protoreflect.ValueOfUint64(uint64(n))
	default:
		return protoreflect.ValueOfInt64(n)
	}
}

// ordinary fills m with valid values. Its key and unique values differ for each n. All its references, and some of its
// relations, lead to the instance for n = 0. Its other relations are empty.
func ordinary(m protoreflect.Message, n int) {
	number := fmt.Sprint(n)
	for i := range m.Descriptor().Fields().Len() {
		fd := m.Descriptor().Fields().Get(i)
		columns, options := pgtype.Described(fd), fieldOptions(fd)
		switch {
		case fd.HasPresence() || fd.IsList() || options.GetTransient():
		case fd.Kind() == protoreflect.Int32Kind:
			m.Set(fd, protoreflect.ValueOfInt32(1))
		case fd.Kind() != protoreflect.StringKind:
		case options.GetRefersTo() != "" && !options.GetKey():
			if n%8 == 0 {
				m.Set(fd, protoreflect.ValueOfString("0"))
			}
		case columns == nil:
			m.Set(fd, protoreflect.ValueOfString(number))
		default:
			parts := make([]string, len(columns))
			for k, c := range columns {
				samples := slices.Concat(c.GetLabels(), []string{
					"0", fmt.Sprintf("00000000-0000-4000-8000-%012d", n), "{}", "2026-01-01T00:00:00Z",
				})
				if options.GetKey() {
					samples = slices.Insert(samples, 0, number)
				}
				form, _ := pgtype.FormOf(c.GetType(), c.GetLabels())
				parts[k] = samples[slices.IndexFunc(samples, func(s string) bool {
					_, err := form(s)
					return err == nil
				})]
			}
			m.Set(fd, protoreflect.ValueOfString(txn.JoinKey(parts...)))
		}
	}
}

// nest fills a singular field of a recursive type or of type Any with the given number of levels. It returns false for
// any other field.
func nest(m protoreflect.Message, fd protoreflect.FieldDescriptor, levels int) bool {
	if fd.Message() == nil || fd.IsList() || fd.IsMap() {
		return false
	}
	if packed, isAny := m.NewField(fd).Message().Interface().(*anypb.Any); isAny {
		for range levels - 1 {
			packed, _ = anypb.New(packed)
		}
		m.Set(fd, protoreflect.ValueOfMessage(packed.ProtoReflect()))
		return true
	}
	if fd.Message() != m.Descriptor() {
		return false
	}
	for range levels {
		m = m.Mutable(fd).Message()
	}
	return true
}
