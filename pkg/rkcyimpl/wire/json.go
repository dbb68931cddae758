package wire

import (
	"math"

	"google.golang.org/protobuf/types/known/fieldmaskpb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// MaxJSNumber is the magnitude up to which JavaScript's numbers can hold every integer.
const MaxJSNumber = 1 << 53

// IsJSNumber reports whether v is plain in a field with jstype = JS_NUMBER.
func IsJSNumber[T int64 | uint64](v T) bool { return v <= MaxJSNumber && int64(v) >= -MaxJSNumber }

// The following functions report whether JSON can represent the value of a well-known type.

// timestampHasJSON is like m.IsValid, but can be inlined.
func timestampHasJSON(m *timestamppb.Timestamp) bool {
	const first, last = -62135596800, 253402300799 // the seconds of the years 1 to 9999
	return m.Seconds >= first && m.Seconds <= last && m.Nanos >= 0 && m.Nanos < 1e9
}

func valueHasJSON(m *structpb.Value) bool {
	if number, ok := m.Kind.(*structpb.Value_NumberValue); ok {
		return number != nil && !math.IsNaN(number.NumberValue) && !math.IsInf(number.NumberValue, 0)
	}
	return m.Kind != nil
}

// fieldMaskHasJSON accepts only the usual paths, whose words are in lower case and start with a letter.
func fieldMaskHasJSON(m *fieldmaskpb.FieldMask) bool {
	for _, path := range m.Paths {
		inWord := false
		for _, c := range []byte(path) {
			switch {
			case c >= 'a' && c <= 'z', inWord && c >= '0' && c <= '9':
				inWord = true
			case inWord && (c == '_' || c == '.'):
				inWord = false
			default:
				return false
			}
		}
		if !inWord {
			return false
		}
	}
	return true
}
