package bulkload

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/jsonfield"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
)

var (
	errRounded = errors.New("a spreadsheet has rounded this number, and dropped digits; " +
		"format the column as text, restore the values from their source, and save the file again")
	errNoNumber = errors.New("write a number such as 1234.5, without a unit or a currency")

	scientific = regexp.MustCompile(`^-?\d(?:[.,](\d+))?[Ee]\+(\d\d+)$`)
	// grouped matches the whole part of a number with separators, including India's 12,34,567.
	grouped  = regexp.MustCompile(`^[1-9]\d{0,2}(_\d{2,3})*_\d{3}$`)
	exponent = regexp.MustCompile(`[eE][+-]?\d+$`)
	// separators replaces all that only ever separate thousands.
	separators = strings.NewReplacer(" ", "_", "\u00A0", "_", "\u202F", "_", "\u2009", "_", "'", "_", "’", "_")
)

// isRounded reports whether text is a number such as 4.00638E+12, which does not give all digits of its whole part.
func isRounded(text string) bool {
	if !strings.Contains(text, "+") {
		return false
	}
	parts := scientific.FindStringSubmatch(text)
	if parts == nil {
		return false
	}
	power, _ := strconv.Atoi(parts[2])
	return power > len(parts[1])
}

// number is a decimal number, split into its parts.
type number struct {
	sign, whole, fraction, exponent string
	// mark is the decimal mark that the spelling proves, or "".
	mark string
	// unclear is the mark of a number such as 1.234, which could also separate thousands. It was read as a decimal mark.
	unclear string
}

func (n number) String() string {
	if n.fraction == "" {
		return n.sign + n.whole + n.exponent
	}
	return n.sign + n.whole + "." + n.fraction + n.exponent
}

func isDigits(text string) bool {
	for i := range len(text) {
		if text[i] < '0' || text[i] > '9' {
			return false
		}
	}
	return true
}

func otherMark(mark string) string {
	if mark == "." {
		return ","
	}
	return "."
}

// parseNumber splits a number. declared is the file's decimal mark, or "".
func parseNumber(text, declared string) (n number, _ error) {
	for _, sign := range [...]string{"-", "−", "+"} {
		if rest, signed := strings.CutPrefix(text, sign); signed {
			text = rest
			if sign != "+" {
				n.sign = "-"
			}
			break
		}
	}
	if strings.ContainsAny(text, "eE") {
		n.exponent = exponent.FindString(text)
		text = strings.TrimSuffix(text, n.exponent)
	}
	mark := declared
	if last := strings.LastIndexAny(text, ".,"); mark == "" && last >= 0 {
		mark = text[last : last+1]
		if strings.Count(text, mark) > 1 { // 1,234,567
			mark = otherMark(mark)
		}
		n.mark = mark
	}
	mark = cmp.Or(mark, ".")
	n.whole, n.fraction, _ = strings.Cut(text, mark)
	if !isDigits(n.fraction) || n.whole+n.fraction == "" {
		return n, errNoNumber
	}
	if isDigits(n.whole) {
		mayBeGrouped := len(n.fraction) == 3 && len(n.whole) >= 1 && len(n.whole) <= 3 && n.whole[0] != '0'
		if mayBeGrouped && declared == "" && n.exponent == "" {
			n.mark, n.unclear = "", mark
		}
		return n, nil
	}
	groups := strings.ReplaceAll(separators.Replace(n.whole), otherMark(mark), "_")
	if !grouped.MatchString(groups) {
		if declared != "" {
			return n, fmt.Errorf("with --decimal-mark %q, write a number such as 1234%s5", declared, declared)
		}
		return n, errNoNumber
	}
	n.whole = strings.ReplaceAll(groups, "_", "")
	return n, nil
}

func (s *cells) errUnclear(n number) error {
	remedy := fmt.Sprintf("pass --decimal-mark %q for the first, or %q for the second", otherMark(n.unclear), n.unclear)
	if s.withoutFlags {
		remedy = "write it in one of these ways"
	}
	return fmt.Errorf("that could mean %s%s%s or, with a decimal mark, %s; %s",
		n.sign, n.whole, n.fraction, strings.TrimSuffix(strings.TrimRight(n.String(), "0"), "."), remedy)
}

// marks is what the numbers in a file reveal about its decimal mark.
type marks struct {
	point, comma bool
	// doubt is the error for the first number such as 1.234, on doubtLine. It applies if the file may use decimal commas.
	doubt     error
	doubtLine int
}

// note records the mark that a number proves.
func (m *marks) note(n number) {
	m.point = m.point || n.mark == "."
	m.comma = m.comma || n.mark == ","
}

// check returns an error if a number was read with a decimal point, although the file suggests otherwise. Spreadsheets
// separate cells with semicolons where the comma is the decimal mark.
func (m marks) check(delimiter rune) error {
	if m.doubt != nil && (m.comma || delimiter == ';' && !m.point) {
		return fmt.Errorf("line %d: %w", m.doubtLine, m.doubt)
	}
	return nil
}

// integer returns the plain spelling of a whole number.
func (s *cells) integer(text string) (string, error) {
	if isDigits(text) {
		return text, nil
	}
	n, err := parseNumber(text, s.DecimalMark)
	switch {
	case err != nil:
		return "", errors.New("write a whole number such as 1234")
	case isRounded(text):
		return "", errRounded
	case n.exponent != "":
		return wholeNumber(n.String())
	case n.unclear != "":
		return "", s.errUnclear(n)
	case strings.Trim(n.fraction, "0") != "":
		return "", errors.New("the field holds whole numbers; remove the fraction")
	}
	s.marks.note(n)
	return n.sign + cmp.Or(n.whole, "0"), nil
}

// wholeNumber expands an exponent, unless that leaves a fraction. No integer has more than 20 digits.
func wholeNumber(text string) (string, error) {
	form, err := pgtype.FormOf("numeric(20,0)", nil)
	if err != nil {
		return "", err
	}
	return form(text)
}

// fractional parses a number that may have a fraction. If fewDecimals is true, the column cannot hold three decimals.
func (s *cells) fractional(c *column, text string, fewDecimals bool) (string, error) {
	n, err := parseNumber(text, s.DecimalMark)
	switch {
	case err != nil:
		return "", err
	case n.unclear == ",", n.unclear == "." && fewDecimals:
		return "", s.errUnclear(n)
	case n.unclear == "." && s.marks.doubt == nil:
		s.marks.doubt, s.marks.doubtLine = c.blame(text, s.errUnclear(n)), s.line
	}
	s.marks.note(n)
	return n.String(), nil
}

var smallScale = regexp.MustCompile(`^numeric\(\d+(,(-\d+|[012]))?\)$`)

// decimalOf returns a function that gives the plain spelling of a number for a numeric column.
func (s *cells) decimalOf(c *column) func(string) (string, error) {
	fewDecimals := smallScale.MatchString(c.sqlType.GetType())
	return func(text string) (string, error) {
		if isRounded(text) {
			return "", errRounded
		}
		return s.fractional(c, text, fewDecimals)
	}
}

func (s *cells) floatParser(c *column, field protoreflect.FieldDescriptor) parser {
	bits := 64
	if field.Kind() == protoreflect.FloatKind {
		bits = 32
	}
	return func(_ draft, text string, _ bool) (_ protoreflect.Value, err error) {
		if text != "NaN" && text != "Infinity" && text != "-Infinity" {
			text, err = s.fractional(c, text, false)
		}
		if err == nil {
			err = jsonfield.CheckText(field, c.name, text)
		}
		if err != nil {
			return noValue, err
		}
		f, err := strconv.ParseFloat(text, bits)
		switch {
		case err != nil:
			return noValue, errRange(field.Kind())
		case bits == 32:
			return protoreflect.ValueOfFloat32(float32(f)), nil
		}
		return protoreflect.ValueOfFloat64(f), nil
	}
}

func (s *cells) integerParser(kind protoreflect.Kind) parser {
	return func(_ draft, text string, _ bool) (protoreflect.Value, error) {
		text, err := s.integer(text)
		if err != nil {
			return noValue, err
		}
		value, err := integerValue(kind, text)
		if err != nil {
			return noValue, errRange(kind)
		}
		return value, nil
	}
}

func integerValue(kind protoreflect.Kind, text string) (protoreflect.Value, error) {
	switch kind {
	case protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Sfixed32Kind:
		n, err := strconv.ParseInt(text, 10, 32)
		return protoreflect.ValueOfInt32(int32(n)), err
	case protoreflect.Uint32Kind, protoreflect.Fixed32Kind:
		n, err := strconv.ParseUint(text, 10, 32)
		return protoreflect.ValueOfUint32(uint32(n)), err
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		n, err := strconv.ParseUint(text, 10, 64)
		return protoreflect.ValueOfUint64(n), err
	default:
		n, err := strconv.ParseInt(text, 10, 64)
		return protoreflect.ValueOfInt64(n), err
	}
}

func errRange(kind protoreflect.Kind) error {
	return fmt.Errorf("that is out of the range of %s; correct the value, or give the field a wider type", kind)
}
