package pgtype

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math"
	mathbits "math/bits"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A domain is a set of types whose values an index compares in the same way.
type domain string

const (
	domainInteger   domain = "integer"
	domainUnsigned  domain = "unsigned"
	domainFloat     domain = "float"
	domainDecimal   domain = "decimal"
	domainBoolean   domain = "boolean"
	domainBytes     domain = "bytes"
	domainText      domain = "text"
	domainPadded    domain = "padded text"
	domainCaseless  domain = "caseless text"
	domainUUID      domain = "uuid"
	domainLabel     domain = "label"
	domainTimestamp domain = "timestamp"
	// domainTimeText is a date or a time in a string field.
	domainTimeText domain = "time text"
)

// domainOf returns the domain of a column, or "" if the column cannot be indexed.
func domainOf(fd protoreflect.FieldDescriptor, c *rkcyv1.Column) domain {
	if fd.IsList() || fd.IsMap() {
		return ""
	}
	return scalarDomain(fd, c)
}

// scalarDomain is like domainOf, but describes the elements of a list.
func scalarDomain(fd protoreflect.FieldDescriptor, c *rkcyv1.Column) domain {
	typ := typeParts.FindStringSubmatch(c.GetType())
	switch kind := fd.Kind(); {
	case isTimestamp(fd):
		return domainTimestamp
	case slices.Contains([]protoreflect.Kind{
		protoreflect.Uint32Kind, protoreflect.Fixed32Kind, protoreflect.Uint64Kind, protoreflect.Fixed64Kind,
	}, kind):
		return domainUnsigned
	case len(c.GetLabels()) > 0:
		return domainLabel
	case c.GetType() == "public.citext":
		return domainCaseless
	case typ == nil || typ[5] != "":
		return ""
	}
	return map[string]domain{
		Smallint: domainInteger, Integer: domainInteger, Bigint: domainInteger, Real: domainFloat, Double: domainFloat,
		"numeric": domainDecimal, Boolean: domainBoolean, Bytea: domainBytes, Text: domainText, "character varying": domainText,
		"character": domainPadded, "uuid": domainUUID,
		"date": domainTimeText, "time": domainTimeText, "timestamp": domainTimeText,
	}[strings.TrimSuffix(strings.TrimSuffix(typ[1], " with time zone"), " without time zone")]
}

// decimalText is a number without leading or trailing zeros, or NaN, Infinity or -Infinity.
type decimalText string

// canonical converts the value of a field, or the argument of a lookup, to the one form that all equal values have:
// an int64, uint64, float64, bool, string, []byte, decimalText or time.Time.
func (f IndexField) canonical(v any) any {
	switch v := v.(type) {
	case int32:
		return int64(v)
	case uint32:
		return uint64(v)
	case protoreflect.EnumNumber:
		return int64(v)
	case protoreflect.Enum:
		return int64(v.Number())
	case float32:
		return f.canonical(float64(v))
	case float64:
		if v == 0 { // includes -0
			return 0.0
		}
	case string:
		return f.parse(v)
	case protoreflect.Message:
		fields := v.Descriptor().Fields()
		t := time.Unix(v.Get(fields.ByName("seconds")).Int(), v.Get(fields.ByName("nanos")).Int())
		return t.UTC().Truncate(f.precision) // as Fit does, so that a lookup finds the time that was written
	case proto.Message: // it comes second, because a dynamic message is both
		return f.canonical(v.ProtoReflect())
	}
	return v
}

// parse returns the canonical value of a column's text. Text that the column cannot hold is returned unchanged, and
// so matches no row.
func (f IndexField) parse(s string) any {
	switch f.domain {
	case domainInteger:
		if n, err := strconv.ParseInt(s, 10, 64); err == nil {
			return n
		}
	case domainDecimal:
		if n, err := numericForm(0, 0)(s); err == nil {
			// 1.50 and 1.5 must select the same list. The zeros of 150 are significant.
			if strings.Contains(n, ".") {
				n = strings.TrimSuffix(strings.TrimRight(n, "0"), ".")
			}
			return decimalText(n)
		}
	case domainTimeText:
		if form, err := FormOf(f.Column.GetType(), nil); err == nil {
			if t, err := form(s); err == nil {
				return strings.TrimSuffix(t, "Z") // without the zone, the text sorts in the order of time
			}
		}
	case domainBoolean:
		if _, err := booleanForm(s); err == nil {
			return s == "true"
		}
	case domainPadded:
		return strings.TrimRight(s, " ")
	case domainCaseless, domainUUID:
		return strings.ToLower(s)
	default:
	}
	return s
}

// accepts reports whether text can be compared with the values of the field.
func (f IndexField) accepts(text string) bool {
	switch f.domain {
	case domainLabel:
		return slices.Contains(f.Column.GetLabels(), text)
	case domainTimeText:
		form, err := FormOf(f.Column.GetType(), nil)
		if err == nil {
			_, err = form(text)
		}
		return err == nil
	case domainInteger, domainDecimal, domainBoolean:
		// parse changes the type of valid text, and returns any other text as it is.
		return f.parse(text) != any(text)
	default:
		return true
	}
}

// textOf formats a canonical value.
func textOf(v any) string {
	switch v := v.(type) {
	case string:
		return v
	case int64:
		return strconv.FormatInt(v, 10)
	case []byte:
		return hex.EncodeToString(v)
	case time.Time:
		return v.Format(time.RFC3339Nano)
	}
	return fmt.Sprint(v)
}

// zeroValues holds the canonical values of the literals in zeros.
var zeroValues = map[domain]any{
	domainInteger: int64(0), domainUnsigned: uint64(0), domainFloat: 0.0, domainDecimal: decimalText("0"),
	domainBoolean: false, domainBytes: []byte{}, domainText: "", domainPadded: "", domainCaseless: "",
}

// coalesce returns the value as which a canonical value compares, as Path.SQL does. An unset field, which is nil, counts
// as the zero value. If its type has none, it stays nil.
func (f IndexField) coalesce(v any) any {
	if v == nil {
		return zeroValues[f.domain]
	}
	return v
}

// exact is like canonical for a bound or the literal of a filter. Unlike a stored value, these are not truncated to
// the precision of the column.
func (f IndexField) exact(v any) any {
	f.precision = 0
	if f.domain == domainTimeText {
		f.Column = &rkcyv1.Column{Type: unlimited(f.Column.GetType())}
	}
	return f.canonical(v)
}

// compare compares the sort keys of two results of coalesce.
func (f IndexField) compare(a, b any) int {
	x, aIsText := a.(string)
	y, bIsText := b.(string)
	if aIsText && bIsText && f.domain != domainLabel { // a client chooses their length, so do not copy them
		return strings.Compare(x, y)
	}
	m, aIsInteger := a.(int64)
	n, bIsInteger := b.(int64)
	if aIsInteger && bIsInteger && !f.descending {
		return cmp.Compare(m, n)
	}
	var left, right [32]byte
	return bytes.Compare(f.appendSortKey(left[:0], a), f.appendSortKey(right[:0], b))
}

// appendSortKey appends the encoding of a canonical value. It defines the order of values for indexes, live lists and
// filters. Encodings compare bytewise, and none is a prefix of another. nil precedes all values and, as in PostgreSQL,
// NaN follows all numbers.
func (f IndexField) appendSortKey(key []byte, v any) []byte {
	start := len(key)
	if f.Nullable {
		key = appendBool(key, v != nil)
	}
	switch v := v.(type) {
	case int64:
		key = appendInt(key, v)
	case uint64:
		key = appendUint(key, v)
	case float64:
		key = appendOrderedFloat(key, v)
	case bool:
		key = appendBool(key, v)
	case decimalText:
		key = appendDecimal(key, string(v))
	case time.Time:
		key = appendInt(appendInt(key, v.Unix()), int64(v.Nanosecond()))
	case []byte:
		key = appendText(key, string(v))
	case string:
		if f.domain == domainLabel {
			key = appendInt(key, int64(slices.Index(f.Column.GetLabels(), v)))
		} else {
			key = appendText(key, v)
		}
	}
	if f.descending {
		invert(key[start:])
	}
	return key
}

// invert reverses the order of an encoding.
func invert(b []byte) {
	for i := range b {
		b[i] = ^b[i]
	}
}

func appendBool(key []byte, b bool) []byte {
	if b {
		return append(key, 1)
	}
	return append(key, 0)
}

// appendUint appends 0x80 plus the number of significant bytes, and then those bytes.
func appendUint(key []byte, n uint64) []byte {
	length := (mathbits.Len64(n) + 7) / 8
	key = append(key, 0x80+byte(length))
	for i := length - 1; i >= 0; i-- {
		key = append(key, byte(n>>(8*i)))
	}
	return key
}

func appendInt(key []byte, n int64) []byte {
	if n >= 0 {
		return appendUint(key, uint64(n))
	}
	start := len(key)
	// Inverting puts the first byte below 0x80, and so before all other numbers. It also makes larger magnitudes sort
	// first.
	key = appendUint(key, uint64(^n)) // the complement of a negative number is not negative
	invert(key[start:])
	return key
}

func appendOrderedFloat(key []byte, f float64) []byte {
	// The bits of a float sort by magnitude. Setting the sign bit moves the positive numbers above the negative ones,
	// and inverting those reverses their order. NaN has many bit patterns, of either sign, which must all be equal.
	n := math.Float64bits(f)
	switch {
	case math.IsNaN(f):
		n = math.MaxUint64
	case f < 0:
		n = ^n
	default:
		n |= 1 << 63
	}
	return binary.BigEndian.AppendUint64(key, n)
}

// appendText appends s with each zero byte escaped, and a terminator that is less than every character.
func appendText(key []byte, s string) []byte {
	return append(append(key, strings.ReplaceAll(s, "\x00", "\x00\xff")...), 0, 0)
}

// appendDecimal appends a byte that orders -Infinity, negative numbers, other finite numbers, Infinity and NaN. For a
// finite number, the length of its integer part and all its digits follow.
func appendDecimal(key []byte, s string) []byte {
	if class, ok := map[string]byte{"-Infinity": 0, "Infinity": 3, "NaN": 4}[s]; ok {
		return append(key, class)
	}
	s, negative := strings.CutPrefix(s, "-")
	whole, fraction, _ := strings.Cut(s, ".")
	start := len(key)
	key = append(key, 2)
	// With integer parts of equal length, the digits compare as text. The terminator precedes every digit, and keeps
	// 1.5 from being a prefix of 1.55, which would spoil the order once it is inverted or another field follows.
	key = append(append(appendInt(key, int64(len(whole))), whole+fraction...), 0)
	if negative {
		invert(key[start:])
		key[start] = 1
	}
	return key
}
