package bulkload

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/jsonfield"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
)

// parser converts the text of a cell to a value of its field, or to an invalid Value if it is blank. exact is true for
// a string in JSON, which no spreadsheet has touched.
type parser func(d draft, text string, exact bool) (protoreflect.Value, error)

// cells makes the parsers for one file.
type cells struct {
	Format
	// line is the line that is being read.
	line  int
	marks marks
	// withoutFlags is true if the command has no flags that set Format, so that no error may suggest them.
	withoutFlags bool
}

// orPass returns the end of an error's remedy that suggests a flag.
func (s *cells) orPass(flag string) string {
	if s.withoutFlags {
		return ""
	}
	return ", or pass " + flag
}

var noValue protoreflect.Value

// parserOf returns the parser of a column. field is the column's, or the value in its wrapper.
func (s *cells) parserOf(c *column, field protoreflect.FieldDescriptor) parser {
	if field.Cardinality() == protoreflect.Repeated {
		return trimmed(c.parseJSON)
	}
	switch field.Kind() {
	case protoreflect.StringKind:
		return s.stringParser(c)
	case protoreflect.BoolKind:
		return trimmed(func(_ draft, text string, _ bool) (protoreflect.Value, error) {
			b, err := parseBool(text)
			return protoreflect.ValueOfBool(b), err
		})
	case protoreflect.EnumKind:
		return trimmed(enumParser(field.Enum()))
	case protoreflect.FloatKind, protoreflect.DoubleKind:
		return trimmed(s.floatParser(c, field))
	case protoreflect.BytesKind:
		return trimmed(c.parseBytes)
	case protoreflect.MessageKind, protoreflect.GroupKind:
		return s.messageParser(c, field.Message())
	default:
		return trimmed(s.integerParser(field.Kind()))
	}
}

// trimmed wraps the parser of a type in which spaces mean nothing.
func trimmed(parse parser) parser {
	return func(d draft, text string, exact bool) (protoreflect.Value, error) {
		text = strings.TrimSpace(text)
		if text == "" {
			return noValue, nil
		}
		return parse(d, text, exact)
	}
}

func (s *cells) messageParser(c *column, message protoreflect.MessageDescriptor) parser {
	switch message.FullName() {
	case "google.protobuf.Timestamp":
		return trimmed(s.timestampParser(c))
	case "google.protobuf.Duration", "google.protobuf.FieldMask":
		return trimmed(c.parseJSONString)
	case "google.protobuf.BytesValue":
		return trimmed(c.parseBytes)
	case "google.protobuf.Value":
		return func(d draft, text string, exact bool) (protoreflect.Value, error) {
			if exact || !json.Valid([]byte(text)) {
				return c.parseJSONString(d, text, exact)
			}
			return c.parseJSON(d, text, exact)
		}
	}
	if !isWrapper(message) {
		return trimmed(c.parseJSON)
	}
	inner := message.Fields().ByName("value")
	parse := s.parserOf(c, inner)
	return func(d draft, text string, exact bool) (protoreflect.Value, error) {
		value, err := parse(d, text, exact)
		if err != nil || !value.IsValid() {
			return noValue, err
		}
		wrapper := c.holder(d).NewField(c.field)
		wrapper.Message().Set(inner, value)
		return wrapper, nil
	}
}

func isWrapper(message protoreflect.MessageDescriptor) bool {
	return message.ParentFile().Path() == "google/protobuf/wrappers.proto"
}

// stringParser returns the parser of a string field, whose SQL column can make it a number, a date or a document.
func (s *cells) stringParser(c *column) parser {
	var respell func(string) (string, error)
	switch typ := c.sqlType.GetType(); {
	case c.form == nil, strings.HasPrefix(typ, "character"), typ == "public.citext":
		return c.parseText
	case len(c.sqlType.GetLabels()) > 0 && !strings.HasSuffix(typ, "[]"):
		respell = func(text string) (string, error) { return labelOf(text, c.sqlType.GetLabels()), nil }
	case strings.HasSuffix(typ, "[]"):
	case typ == pgtype.Smallint, typ == pgtype.Integer, typ == pgtype.Bigint:
		respell = s.integer
	case strings.HasPrefix(typ, "numeric"):
		respell = s.decimalOf(c)
	case typ == pgtype.Boolean:
		respell = func(text string) (string, error) {
			b, err := parseBool(text)
			return strconv.FormatBool(b), err
		}
	case typ == "date", strings.HasPrefix(typ, "time"):
		respell = s.timeOf(typ)
	}
	return trimmed(func(_ draft, text string, _ bool) (_ protoreflect.Value, err error) {
		if respell != nil {
			text, err = respell(text)
		}
		if err == nil {
			text, err = c.form(text)
		}
		return protoreflect.ValueOfString(text), err
	})
}

func (c *column) parseText(_ draft, text string, exact bool) (_ protoreflect.Value, err error) {
	switch {
	case !exact && isRounded(text):
		err = fmt.Errorf("%w; if this text is meant, load the row from JSON", errRounded)
	case !exact && text == `\N`:
		err = errors.New("that is NULL in a database's text format, whose escapes CSV lacks; export the table as CSV")
	case strings.IndexByte(text, 0) >= 0:
		err = errors.New("a text cannot have a NUL character; remove it")
	case c.form != nil:
		text, err = c.form(text)
	}
	return protoreflect.ValueOfString(text), err
}

func parseBool(text string) (bool, error) {
	switch strings.ToLower(text) {
	case "true", "t", "yes", "y", "on", "1":
		return true, nil
	case "false", "f", "no", "n", "off", "0":
		return false, nil
	}
	return false, errors.New("write true or false")
}

// labelOf returns the only label of which text is a spelling, or else text.
func labelOf(text string, labels []string) string {
	if slices.Contains(labels, text) {
		return text
	}
	folded := foldLabel(text)
	similar := slices.DeleteFunc(slices.Clone(labels), func(label string) bool { return foldLabel(label) != folded })
	if len(similar) == 1 {
		return similar[0]
	}
	return text
}

// foldLabel is like fold, but drops a separator only between words. Elsewhere it has a meaning, as in A-, -1 and 1-2.
func foldLabel(label string) string {
	inWord := func(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }
	runes := []rune(strings.ToLower(label))
	folded := make([]rune, 0, len(runes))
	for i, r := range runes {
		separates := r == '_' || r == '-' || unicode.IsSpace(r)
		switch {
		case !separates || i == 0 || i == len(runes)-1 || !inWord(runes[i-1]) || !inWord(runes[i+1]):
			folded = append(folded, r)
		case unicode.IsDigit(runes[i-1]) && unicode.IsDigit(runes[i+1]):
			folded = append(folded, '_')
		}
	}
	return string(folded)
}

// enumParser accepts the number of a value, or any spelling of its name, with or without the enum's name before it.
func enumParser(enum protoreflect.EnumDescriptor) parser {
	var names []string
	values := enum.Values()
	for i := range values.Len() {
		names = append(names, string(values.Get(i).Name()))
	}
	accepted := map[string]protoreflect.Value{}
	return func(_ draft, text string, _ bool) (protoreflect.Value, error) {
		if value, known := accepted[text]; known {
			return value, nil
		}
		named := values.ByName(protoreflect.Name(labelOf(text, names)))
		if named == nil {
			named = values.ByName(protoreflect.Name(labelOf(string(enum.Name())+"_"+text, names)))
		}
		var numbered protoreflect.EnumValueDescriptor
		if n, err := strconv.ParseInt(text, 10, 32); err == nil {
			numbered = values.ByNumber(protoreflect.EnumNumber(n))
		}
		switch {
		case named == nil && numbered == nil:
			return noValue, fmt.Errorf("write one of %s", strings.Join(names, ", "))
		case named == nil:
			named = numbered
		case numbered != nil && numbered.Number() != named.Number():
			return noValue, fmt.Errorf("that could mean %s, or be the number of %s; write the whole name", named.Name(), numbered.Name())
		}
		accepted[text] = protoreflect.ValueOfEnum(named.Number())
		return accepted[text], nil
	}
}

// prefixedHex matches bytes as many tools write them. Most such texts are also valid base64.
var prefixedHex = regexp.MustCompile(`^0[xX][[:xdigit:]]*$`)

// parseBytes accepts base64, and PostgreSQL's hexadecimal format.
func (c *column) parseBytes(d draft, text string, exact bool) (protoreflect.Value, error) {
	if !exact && prefixedHex.MatchString(text) {
		return noValue, errors.New(`that could be hexadecimal or base64; begin hexadecimal with \x instead of 0x, or give base64 in JSON`)
	}
	digits, isHex := strings.CutPrefix(text, `\x`)
	if !isHex {
		return c.parseJSONString(d, text, exact)
	}
	raw, err := hex.DecodeString(digits)
	if err != nil {
		return noValue, errors.New(`write base64, or pairs of hexadecimal digits after \x`)
	}
	quoted, _ := json.Marshal(raw) // cannot fail for bytes
	return c.parseJSON(d, string(quoted), exact)
}

func (c *column) parseJSONString(d draft, text string, exact bool) (protoreflect.Value, error) {
	quoted, _ := json.Marshal(text) // cannot fail for a string
	return c.parseJSON(d, string(quoted), exact)
}

// parseJSON accepts the field's standard JSON form.
func (c *column) parseJSON(d draft, text string, _ bool) (protoreflect.Value, error) {
	isDatabaseArray := c.field.IsList() && strings.HasPrefix(text, "{") // PostgreSQL's {} is valid JSON, but no list
	if !json.Valid([]byte(text)) || isDatabaseArray {
		return noValue, errors.New(`write a list, a map or a message as JSON, such as ["a", "b"] or {"a": 1}`)
	}
	holder := c.holder(d)
	object := fmt.Appendf(nil, "{%q:%s}", c.field.TextName(), text)
	if err := jsonfield.UnmarshalAssembled(object, holder.Interface()); err != nil || !holder.Has(c.field) {
		return noValue, err
	}
	if strings.Contains(text, `\u0000`) {
		if _, report, _ := codec.AppendReport(nil, holder.Interface()); report.CheckText() != nil {
			return noValue, report.CheckText()
		}
	}
	return holder.Get(c.field), nil
}

// holder returns an empty message of the type that has the column's field.
func (c *column) holder(d draft) protoreflect.Message {
	m := d.instance.New()
	for _, field := range c.outer {
		m = m.NewField(field).Message()
	}
	return m
}
