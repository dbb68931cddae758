package column

import (
	"fmt"
	"strconv"

	"github.com/shopspring/decimal"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// ScanKey splits a key as txn.SplitKey does, and stores its parts through the given pointers, each of which must
// be a *string, an *int32 or an *int64. Integers must be in PostgreSQL's output format, so that different keys
// never have the same parts. Errors have the code errcode.InvalidArgument. The generated key parsers call it.
func ScanKey(concern, key string, parts ...any) error {
	texts, err := txn.SplitKey(key, len(parts))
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
	n, err := strconv.ParseInt(text, 10, bits)
	if err != nil || string(strconv.AppendInt(make([]byte, 0, 20), n, 10)) != text {
		return fmt.Errorf("%q must be a %d-bit integer without a plus sign or leading zeros", text, bits)
	}
	*to = T(n)
	return nil
}

// Decimal returns the number in a string field of m, or zero if the field is empty or not set. It panics if the
// field holds any other text, including NaN and Infinity. The generated getters of numeric columns call it.
func Decimal(m proto.Message, number protowire.Number) decimal.Decimal {
	r := m.ProtoReflect()
	field := r.Descriptor().Fields().ByNumber(number)
	text := r.Get(field).String()
	if text == "" {
		return decimal.Decimal{}
	}
	d, err := decimal.NewFromString(text)
	if err != nil { // the value is omitted because it may be sensitive
		panic(fmt.Sprintf("field %s does not hold a finite number; check it with decimal.NewFromString first", field.FullName()))
	}
	return d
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
