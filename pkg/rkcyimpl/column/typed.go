package column

import (
	"fmt"
	"strconv"

	"github.com/shopspring/decimal"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/keypart"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// AppendKeyPart appends one of several parts of a key, and escapes it as txn.JoinKey does. The generated key types call it.
func AppendKeyPart(key []byte, part string) []byte { return keypart.Append(key, part) }

// ScanKey splits a key as txn.SplitKey does, and stores its parts through the given pointers, each of which must
// be a *string, an *int32 or an *int64. Integers must be in PostgreSQL's output format, so that different keys
// never have the same parts. Errors have the code errcode.InvalidArgument. The generated key parsers call it.
func ScanKey(concern, key string, parts ...any) error {
	var buffer keypart.Buffer
	texts, err := keypart.Split(buffer[:], key, len(parts))
	for i := 0; err == nil && i < len(parts); i++ {
		switch part := parts[i].(type) {
		case *string:
			*part = texts[i]
		case *int32:
			err = scanInt(part, texts[i], 32)
		case *int64:
			err = scanInt(part, texts[i], 64)
		default:
			panic(fmt.Sprintf("column: part %d of ScanKey is not a *string, an *int32 or an *int64", i+1))
		}
	}
	if err != nil {
		return txn.Errorf(errcode.InvalidArgument, "%q is not a key of %s: %w", key, concern, err)
	}
	return nil
}

func scanInt[T int32 | int64](to *T, text string, bits int) error {
	if n, ok := keypart.Natural(text); ok && int64(T(n)) == n {
		*to = T(n)
		return nil
	}
	n, err := strconv.ParseInt(text, 10, bits)
	if err != nil || string(strconv.AppendInt(make([]byte, 0, 20), n, 10)) != text {
		return fmt.Errorf("%q must be a %d-bit integer without a plus sign or leading zeros", text, bits)
	}
	*to = T(n)
	return nil
}

// Decimal is [ParseDecimal] for a string field of m.
func Decimal(m proto.Message, number protowire.Number) decimal.Decimal {
	r := m.ProtoReflect()
	field := r.Descriptor().Fields().ByNumber(number)
	return ParseDecimal(r.Get(field).String(), string(field.FullName()))
}

// ParseDecimal returns the number in the text of the named field, or zero if the text is empty. It panics for any other
// text, including NaN and Infinity. The generated getters of numeric columns call it.
func ParseDecimal(text, field string) decimal.Decimal {
	if text == "" {
		return decimal.Decimal{}
	}
	if d, ok := shortDecimal(text); ok {
		return d
	}
	d, err := decimal.NewFromString(text)
	if err != nil { // the value is omitted because it may be sensitive
		panic(fmt.Sprintf("field %s does not hold a finite number; check it with decimal.NewFromString first", field))
	}
	return d
}

// shortDecimal is a faster decimal.NewFromString for a number such as 12.50, whose digits fit into an int64.
func shortDecimal(text string) (_ decimal.Decimal, ok bool) {
	if text == "" || len(text) > 18 {
		return decimal.Decimal{}, false
	}
	var digits int64
	exponent := 0
	for i := range len(text) {
		switch c := text[i]; {
		case c-'0' <= 9:
			digits = 10*digits + int64(c-'0')
		case c == '.' && exponent == 0 && i > 0 && i < len(text)-1:
			exponent = i + 1 - len(text)
		default:
			return decimal.Decimal{}, false
		}
	}
	return decimal.New(digits, int32(exponent)), true
}

// CheckDecimals returns an error with errcode.InvalidArgument if [Decimal] would panic for one of the given fields
// of after. It skips the fields that have the same value in before, which may be nil. Generated code calls it before
// a validation method, which would otherwise see a client's unchecked text.
func CheckDecimals(before, after proto.Message, numbers ...protowire.Number) error {
	r := after.ProtoReflect()
	for _, number := range numbers {
		field := r.Descriptor().Fields().ByNumber(number)
		text := r.Get(field).String()
		if text == "" || before != nil && text == before.ProtoReflect().Get(field).String() {
			continue
		}
		if _, err := decimal.NewFromString(text); err != nil {
			return txn.Errorf(errcode.InvalidArgument, "field %s must be a finite number, such as 12.50", field.Name()).
				With(errdetail.Field, string(field.Name()))
		}
	}
	return nil
}

// SetDecimal stores d in a string field of m, without rounding. The generated setters of numeric columns call it.
func SetDecimal(m proto.Message, number protowire.Number, d decimal.Decimal) {
	r := m.ProtoReflect()
	r.Set(r.Descriptor().Fields().ByNumber(number), protoreflect.ValueOfString(d.String()))
}
