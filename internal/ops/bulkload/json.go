package bulkload

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
)

// startsJSON matches an object, or an array of them. A title such as "[Stock]" is neither.
var startsJSON = regexp.MustCompile(`^\s*(\{|\[\s*[{\]])`)

// maxShapes limits how many lists of member names are remembered.
const maxShapes = 1000

// objects reads a sequence or an array of JSON objects.
type objects struct {
	*reader
	decoder *json.Decoder
	// shapes has the columns for the names of an object's members.
	shapes map[string][]*column
}

func (r *reader) readJSON(text []byte) error {
	o := objects{r, json.NewDecoder(bytes.NewReader(text)), map[string][]*column{}}
	isArray := bytes.HasPrefix(bytes.TrimSpace(text), []byte("["))
	if isArray {
		_, _ = o.decoder.Token() // the bracket
	}
	r.cells.line = 1
	counted := 0
	for o.decoder.More() {
		start := len(text) - len(bytes.TrimLeft(text[o.decoder.InputOffset():], ", \t\r\n"))
		r.cells.line += bytes.Count(text[counted:start], []byte("\n"))
		counted = start
		names, values, err := o.next()
		if err != nil {
			return fmt.Errorf("line %d: the object that begins here is not valid JSON: %w", r.cells.line, err)
		}
		d := r.newDraft()
		err = errEncoding
		if utf8.Valid(text[start:o.decoder.InputOffset()]) { // package json would replace the invalid bytes
			err = o.readMembers(d, names, values)
		}
		if err := r.add(r.cells.line, d, err); err != nil {
			return err
		}
	}
	end := ""
	if isArray {
		end = "]"
	}
	if rest := bytes.TrimSpace(text[o.decoder.InputOffset():]); string(rest) != end {
		return fmt.Errorf("after the object on line %d, the file is cut off or is not valid JSON", r.cells.line)
	}
	return r.cells.marks.check(0)
}

// next returns the members of an object. Unlike a map, they include any that repeat a name.
func (o objects) next() (names []string, values []json.RawMessage, _ error) {
	if token, err := o.decoder.Token(); err != nil {
		return nil, nil, err
	} else if token != json.Delim('{') {
		return nil, nil, errors.New("it does not begin with a brace")
	}
	for o.decoder.More() {
		token, err := o.decoder.Token()
		if err != nil {
			return nil, nil, err
		}
		var value json.RawMessage
		if err := o.decoder.Decode(&value); err != nil {
			return nil, nil, err
		}
		name, _ := token.(string) // the decoder allows nothing else here
		names, values = append(names, name), append(values, value)
	}
	_, err := o.decoder.Token()
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return names, values, err
}

func (o objects) readMembers(d draft, names []string, values []json.RawMessage) error {
	shape := strings.Join(names, "\xff") // a byte that no name can have
	columns, known := o.shapes[shape]
	if !known {
		var err error
		columns, err = o.columns(names)
		if err != nil {
			return err
		}
		if len(o.shapes) < maxShapes {
			o.shapes[shape] = columns
		}
	}
	for i, c := range columns {
		if c == nil {
			return errors.New("a member has no name; remove it")
		}
		value, err := c.parseMember(d, values[i])
		if err != nil {
			return c.blame(strings.Trim(string(values[i]), `"`), err)
		}
		if err := c.set(d, value); err != nil {
			return err
		}
	}
	return nil
}

// parseMember converts a JSON value. A string is read like a cell. Any other value means what JSON says.
func (c *column) parseMember(d draft, raw json.RawMessage) (protoreflect.Value, error) {
	isString := c.field.Kind() == protoreflect.StringKind && !c.field.IsList()
	isNumber := raw[0] == '-' || isDigits(string(raw[:1]))
	isDocument := strings.HasPrefix(c.sqlType.GetType(), "json") && string(raw) != "null"
	switch {
	case raw[0] == '"':
		var text string
		if err := json.Unmarshal(raw, &text); err != nil {
			return noValue, err
		}
		if frame.CheckEscapes(raw) != nil { // package json has replaced it with U+FFFD
			return noValue, errors.New("it has half of a surrogate pair; restore or remove that character")
		}
		return c.parse(d, text, true)
	case isString && (isNumber || isDocument): // its digits are kept, and never pass through a float
		text := string(raw)
		if c.form == nil {
			return protoreflect.ValueOfString(text), nil
		}
		text, err := c.form(text)
		return protoreflect.ValueOfString(text), err
	}
	return c.parseJSON(d, string(raw), true)
}
