package codec

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"regexp"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
)

// Apart from Any, these are the types of which some values have no JSON form.
const (
	valueName     = "google.protobuf.Value"
	timestampName = "google.protobuf.Timestamp"
	durationName  = "google.protobuf.Duration"
	fieldMaskName = "google.protobuf.FieldMask"
)

// maxJSONAnys is the number of nested Any messages that CheckJSON accepts. It may have to copy the bytes of each.
const maxJSONAnys = 100

// maskPath matches the paths of a FieldMask that survive the conversion to camel case and back.
var maskPath = regexp.MustCompile(`^_?[a-z](_?[a-z]|\d|\._?[a-z])*$`)

// MaxJSNumber is the magnitude up to which JavaScript's numbers can hold every integer.
const MaxJSNumber = wire.MaxJSNumber

// ErrJSNumber is the error for a value beyond MaxJSNumber.
var ErrJSNumber = errors.New("an integer with jstype = JS_NUMBER must be between -2^53 and 2^53, or clients would round it")

// IsJSNumber reports whether a field is a 64-bit integer that clients get as a JSON number instead of a string.
func IsJSNumber(fd protoreflect.FieldDescriptor) bool {
	options, _ := fd.Options().(*descriptorpb.FieldOptions)
	return options.GetJstype() == descriptorpb.FieldOptions_JS_NUMBER // compilers allow it only for those types
}

// CheckJSON returns an error if protojson cannot encode m, or if a JS_NUMBER is beyond MaxJSNumber. r and raw are the
// results of AppendReport for m. Unlike protojson, it allocates only to look up the type of an Any.
func (r Report) CheckJSON(m proto.Message, raw []byte) error {
	if r.flags&mayLackJSON == 0 {
		return nil
	}
	if at, err := tableFor(m).checkJSON(raw, maxJSONAnys); err != nil {
		return fmt.Errorf("%s cannot be represented in JSON: %w", at, err)
	}
	return nil
}

// checkJSON returns the first error in a message, and a description of the outermost field that contains it.
func (t *table) checkJSON(raw []byte, anys int) (at string, err error) {
	var first, second Reader // the fields with the numbers 1 and 2
	empty := true
	for r := (Reader{Rest: raw}); len(r.Rest) > 0; {
		start := r.Rest
		r.Next()
		tag, n := protowire.ConsumeVarint(start)
		f := t.field(tag >> 3)
		if r.Err != nil || f == nil || f.tag != tag { // JSON omits unknown fields
			continue
		}
		empty = false
		switch r.Field {
		case 1:
			first = r
		case 2:
			second = r
		}
		switch {
		case f.kind == kindMessage:
			_, err = f.nested.checkJSON(r.Data, anys)
		case f.jsNumber != 0 && f.kind == kindPacked:
			err = checkJSNumbers(f.jsNumber, r.Data)
		case f.jsNumber != 0:
			err = checkJSNumbers(f.jsNumber, start[n:len(start)-len(r.Rest)])
		case f.kind == kindString && !utf8.Valid(r.Data): // proto2 allows that
			err = errors.New("a string must be valid UTF-8")
		case t.name == fieldMaskName && !maskPath.Match(r.Data):
			err = errors.New("the paths of a FieldMask must be in lower snake case")
		case t.name == valueName && f.kind == kindFixed64:
			if v := math.Float64frombits(binary.LittleEndian.Uint64(start[n:])); math.IsNaN(v) || math.IsInf(v, 0) {
				err = errors.New("the number in a Value must be finite")
			}
		}
		if err != nil {
			return "field " + string(f.name), err
		}
	}
	seconds, nanos := int64(first.Number), int32(second.Number)
	switch {
	case t.name == valueName && empty:
		err = errors.New("a Value must have a kind; use null_value for none")
	case t.name == timestampName && !(&timestamppb.Timestamp{Seconds: seconds, Nanos: nanos}).IsValid():
		err = errors.New("a Timestamp must be within the years 1 to 9999, with nanos from 0 to 999,999,999")
	case t.name == durationName && !(&durationpb.Duration{Seconds: seconds, Nanos: nanos}).IsValid():
		err = errors.New("a Duration must be within 10,000 years, with nanos of the same sign and below one second")
	case t.name == anyName && !empty:
		err = checkAny(string(first.Data), second.Data, anys)
	}
	return "the message", err
}

// checkJSNumbers checks a sequence of encoded 64-bit integers.
func checkJSNumbers(k protoreflect.Kind, raw []byte) error {
	for len(raw) > 0 {
		bits, n := protowire.ConsumeVarint(raw)
		if k == protoreflect.Fixed64Kind || k == protoreflect.Sfixed64Kind {
			bits, n = protowire.ConsumeFixed64(raw)
		}
		if n < 0 {
			return protowire.ParseError(n)
		}
		v, least := int64(bits), int64(-MaxJSNumber)
		switch k {
		case protoreflect.Sint64Kind:
			v = protowire.DecodeZigZag(bits)
		case protoreflect.Uint64Kind, protoreflect.Fixed64Kind: // v is negative from 2^63 on
			least = 0
		default:
		}
		if v < least || v > MaxJSNumber {
			return ErrJSNumber
		}
		raw = raw[n:]
	}
	return nil
}

func checkAny(url string, value []byte, anys int) error {
	if anys == 0 {
		return fmt.Errorf("at most %d Any messages may be nested", maxJSONAnys)
	}
	mt, err := protoregistry.GlobalTypes.FindMessageByURL(url)
	if err != nil {
		return fmt.Errorf("an Any has the type %.200q, which this program lacks; import its package, or use a bytes field", url)
	}
	if value, _, err = Sanitize(mt, value); err != nil {
		return fmt.Errorf("an Any does not hold a valid %s", mt.Descriptor().FullName())
	}
	_, err = tableOf(mt.Descriptor()).checkJSON(value, anys-1)
	return err
}
