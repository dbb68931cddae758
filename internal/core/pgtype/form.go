package pgtype

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/google/uuid"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/keypart"
)

// A Form converts text to PostgreSQL's output format for one type, so that the value in memory
// equals the value read back from the row. It returns an error if the type cannot hold the value.
type Form func(string) (string, error)

var typeParts = regexp.MustCompile(`^([a-z][a-z ]*?)(?:\((\d+)(?:,(-?\d+))?\))?( with(?:out)? time zone)?(\[\])?$`)

// FormOf returns the Form for a type, named as by format_type. If labels is not empty, the type is
// an enum with those labels and its name is ignored.
func FormOf(typ string, labels []string) (Form, error) {
	if len(labels) > 0 {
		return enumForm(labels), nil
	}
	if typ == "public.citext" {
		return textForm(0), nil
	}
	parts := typeParts.FindStringSubmatch(typ)
	if parts == nil {
		return nil, fmt.Errorf("type %s is not supported", typ)
	}
	limit, _ := strconv.Atoi(parts[2])
	scale, _ := strconv.Atoi(parts[3])
	var f Form
	switch base := parts[1] + parts[4]; base {
	case Text, "character varying":
		f = textForm(limit)
	case "character":
		f = paddedForm(max(limit, 1))
	case Smallint:
		f = integerForm(16)
	case Integer:
		f = integerForm(32)
	case Bigint:
		f = integerForm(64)
	case Boolean:
		f = booleanForm
	case "numeric":
		f = numericForm(limit, scale)
	case "uuid":
		f = uuidForm
	case "date":
		f = timeForm("2006-01-02", 0)
	case "time without time zone":
		f = timeForm("15:04:05.999999", digitsOf(parts[2]))
	case Timestamp, TimestampTZ:
		f = timeForm(layouts[base], digitsOf(parts[2]))
	case "json":
		f = jsonForm
	case JSONB:
		f = jsonbForm
	default:
		return nil, fmt.Errorf("type %s is not supported", typ)
	}
	if parts[5] != "" {
		switch parts[1] {
		case "json", JSONB, "date", "time", "timestamp", Boolean:
			return nil, fmt.Errorf("type %s is not supported", typ)
		}
		return arrayForm(f), nil
	}
	return f, nil
}

// KeyRemedy returns "" if a column of the given type can be part of a key. That requires equal values to
// have equal text, because instances are identified by text. Otherwise KeyRemedy says what to do.
func KeyRemedy(typ string, labels []string) string {
	switch _, err := FormOf(typ, labels); {
	case typ == "numeric":
		return "give the column a scale, as in numeric(20,0), because 1.5 and 1.50 would otherwise be two keys for one row"
	case err != nil, typ == "public.citext", strings.HasPrefix(typ, "json"), strings.HasSuffix(typ, "[]"):
		return "use a key of another type, such as text, bigint or uuid"
	}
	return ""
}

func textForm(limit int) Form {
	return func(s string) (string, error) { return limitedText(s, limit) }
}

// limitedText is the Form of a text with a limit, which is 0 if there is none.
func limitedText(s string, limit int) (string, error) {
	// The limit is in characters. A text has at least as many bytes, so most need not be counted.
	if limit > 0 && len(s) > limit && utf8.RuneCountInString(s) > limit {
		return "", fmt.Errorf("the text has %d characters, and at most %d are allowed", utf8.RuneCountInString(s), limit)
	}
	if codec.IsPlainText(s) {
		return s, nil
	}
	return s, checkText(s)
}

// paddedForm returns the Form for character(n). PostgreSQL pads values with insignificant spaces,
// so the Form strips trailing spaces.
func paddedForm(length int) Form {
	return func(s string) (string, error) {
		for s != "" && s[len(s)-1] == ' ' {
			s = s[:len(s)-1]
		}
		return limitedText(s, length)
	}
}

func enumForm(labels []string) Form {
	return func(s string) (string, error) {
		if !slices.Contains(labels, s) {
			return "", fmt.Errorf("the value must be one of %s", strings.Join(labels, ", "))
		}
		return s, nil
	}
}

func integerForm(bits int) Form {
	largest := int64(math.MaxInt64) >> (64 - bits)
	return func(s string) (string, error) {
		if n, ok := keypart.Natural(s); ok && n <= largest {
			return s, nil
		}
		n, err := strconv.ParseInt(s, 10, bits)
		if errors.Is(err, strconv.ErrRange) {
			return "", fmt.Errorf("the number does not fit into %d bits", bits)
		}
		if err != nil {
			return "", errors.New("the value is not an integer")
		}
		if s[0] >= '1' && s[0] <= '9' { // no sign and no leading zero
			return s, nil
		}
		return strconv.FormatInt(n, 10), nil
	}
}

// wholeDigits returns the number of digits at the start of s, or 0 if they have a leading zero.
func wholeDigits(s string) int {
	if n := countDigits(s); n < 2 || s[0] != '0' {
		return n
	}
	return 0
}

func countDigits(s string) (n int) {
	for n < len(s) && s[n]-'0' <= 9 {
		n++
	}
	return n
}

func booleanForm(s string) (string, error) {
	if s != "true" && s != "false" {
		return "", errors.New("the value is neither true nor false")
	}
	return s, nil
}

func uuidForm(s string) (string, error) {
	if s = strings.ToLower(s); len(s) != 36 || uuid.Validate(s) != nil { // other lengths are other notations
		return "", errors.New("the value is not a UUID such as 018f6b1e-3c5a-7d2e-9b40-5f1c2a7e6d83")
	}
	return s, nil
}

// splitNumber splits a number such as -12.50e+3, in which every part but one digit may be missing.
func splitNumber(s string) (sign, whole, fraction, exponent string, ok bool) {
	cutSign := func(s string) (sign, rest string) {
		if s != "" && (s[0] == '+' || s[0] == '-') {
			return s[:1], s[1:]
		}
		return "", s
	}
	isDigits := func(s string) bool { return countDigits(s) == len(s) }
	if i := strings.IndexAny(s, "eE"); i >= 0 {
		s, exponent = s[:i], s[i+1:]
		if _, digits := cutSign(exponent); digits == "" || !isDigits(digits) {
			return "", "", "", "", false
		}
	}
	sign, s = cutSign(s)
	whole, fraction, _ = strings.Cut(s, ".")
	return sign, whole, fraction, exponent, len(whole)+len(fraction) > 0 && isDigits(whole) && isDigits(fraction)
}

func isZero(whole, fraction string) bool {
	return strings.Trim(whole, "0") == "" && strings.Trim(fraction, "0") == ""
}

const (
	// The maximum number of digits before and after the decimal point in an unconstrained numeric.
	maxWhole, maxFraction = 131072, 16383
)

// numericForm returns the Form for numeric(precision, scale). Precision 0 means unconstrained.
func numericForm(precision, scale int) Form {
	return func(s string) (string, error) {
		// Most values come from the column, or from arithmetic with its scale.
		if n := wholeDigits(s); n > 0 && scale > 0 && len(s) == n+1+scale && s[n] == '.' && countDigits(s[n+1:]) == scale {
			if n <= precision-scale || s[0] == '0' && precision == scale {
				return s, nil
			}
		}
		// A column with a precision can hold NaN, but no infinity.
		if s == "NaN" || precision == 0 && (s == "Infinity" || s == "-Infinity") {
			return s, nil
		}
		sign, whole, fraction, power, ok := splitNumber(s)
		if !ok {
			return "", errors.New("the value is not a number")
		}
		exponent := 0
		if power != "" {
			var err error
			// A client chooses the exponent, and shift allocates that many digits.
			if exponent, err = strconv.Atoi(power); err != nil || exponent > maxWhole || exponent < -maxFraction {
				return "", fmt.Errorf("the exponent is not between -%d and %d", maxFraction, maxWhole)
			}
		}
		if isZero(whole, fraction) { // do not build a long zero only to trim it
			exponent = min(exponent, len(fraction))
		}
		whole, fraction = shift(whole, fraction, exponent)
		if precision > 0 {
			var err error
			if whole, fraction, err = fit(whole, fraction, precision, scale); err != nil {
				return "", err
			}
		}
		if len(whole) > maxWhole || len(fraction) > maxFraction {
			return "", fmt.Errorf("the number has too many digits; at most %d are allowed before the decimal point, and %d after it",
				maxWhole, maxFraction)
		}
		out := make([]byte, 0, 32)
		// The type numeric has no negative zero.
		if sign == "-" && !isZero(whole, fraction) {
			out = append(out, '-')
		}
		out = append(out, cmp.Or(whole, "0")...)
		if fraction != "" {
			out = append(append(out, '.'), fraction...)
		}
		if string(out) == s { // save the copy
			return s, nil
		}
		return string(out), nil
	}
}

// shift moves the decimal point right by the given number of places and strips leading zeros.
func shift(whole, fraction string, by int) (string, string) {
	switch {
	case by > 0:
		fraction += strings.Repeat("0", max(0, by-len(fraction)))
		whole, fraction = whole+fraction[:by], fraction[by:]
	case by < 0:
		whole = strings.Repeat("0", max(0, -by-len(whole))) + whole
		whole, fraction = whole[:len(whole)+by], whole[len(whole)+by:]+fraction
	}
	return strings.TrimLeft(whole, "0"), fraction
}

// fit pads or trims the fraction to the column's scale. It returns an error if the number is too
// large, or if PostgreSQL would silently round it.
func fit(whole, fraction string, precision, scale int) (string, string, error) {
	behind := max(scale, 0)
	if len(fraction) > behind {
		if strings.Trim(fraction[behind:], "0") != "" {
			return "", "", fmt.Errorf("the number has more than %d digits after the decimal point", behind)
		}
		fraction = fraction[:behind]
	}
	fraction += strings.Repeat("0", behind-len(fraction))
	// A negative scale rounds to tens, hundreds and so on.
	if scale < 0 && strings.Trim(whole[max(0, len(whole)+scale):], "0") != "" {
		return "", "", fmt.Errorf("the number is not a multiple of 1%s", strings.Repeat("0", -scale))
	}
	// If the scale exceeds the precision, as in numeric(2,4), the fraction must also begin with that many zeros.
	if most := precision - scale; len(whole) > max(most, 0) || most < 0 && strings.Trim(fraction[:-most], "0") != "" {
		return "", "", fmt.Errorf("the number has more than %d digits before the decimal point", most)
	}
	return whole, fraction, nil
}

// layouts holds the time layout of each timestamp type. Values with a time zone are written in UTC.
var layouts = map[string]string{Timestamp: "2006-01-02T15:04:05.999999", TimestampTZ: "2006-01-02T15:04:05.999999Z07:00"}

// digitsOf returns the number of fractional-second digits for a type modifier. The default is 6.
func digitsOf(limit string) int {
	if n, err := strconv.Atoi(limit); err == nil {
		return n
	}
	return 6
}

// timeForm returns the Form for a date or time type. It truncates excess precision instead of
// rejecting it, because clocks are more precise than columns.
func timeForm(layout string, digits int) Form {
	unit, dated := time.Duration(math.Pow10(9-digits)), strings.HasPrefix(layout, "2006")
	return func(s string) (string, error) {
		if dated && (s == "infinity" || s == "-infinity") {
			return s, nil
		}
		t, err := time.Parse(layout, s)
		if err != nil {
			return "", fmt.Errorf("the value does not match the format %s", strings.ReplaceAll(layout, "Z07:00", "Z"))
		}
		// An offset can move a valid time into a year that the layout cannot read back.
		if year := t.UTC().Year(); dated && (year < 1 || year > 9999) {
			return "", errors.New("the time is outside the years 1 to 9999")
		}
		return t.UTC().Truncate(unit).Format(layout), nil
	}
}
