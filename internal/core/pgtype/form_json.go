package pgtype

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf16"

	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
)

// jsonForm validates s and returns it unchanged, because the json type stores its input verbatim. It rejects what
// jsonb cannot hold, because JSON operators would fail on such a value.
func jsonForm(s string) (string, error) {
	if err := checkText(s); err != nil {
		return "", err
	}
	if !json.Valid([]byte(s)) {
		return "", errors.New("the value is not JSON")
	}
	if deepest, _ := scan([]byte(s)); deepest > maxDepth {
		return "", fmt.Errorf("the JSON is nested too deeply; at most %d levels are allowed", maxDepth)
	}
	return s, cmp.Or(checkEscapes(s), checkNumbers(s))
}

// errExpands is the error for a value that grows too much when its numbers are written without exponents.
var errExpands = fmt.Errorf("the numbers have more than %d digits in all", txnlimit.MaxRecordBytes)

// checkNumbers returns an error if jsonb cannot hold the numbers in s, which must be valid JSON.
func checkNumbers(s string) error {
	digits, inString := 0, false
	for i := 0; i < len(s); i++ {
		switch c := s[i]; {
		case inString && c == '\\':
			i++
		case c == '"':
			inString = !inString
		case !inString && c >= '0' && c <= '9':
			n := len(s) - i - len(strings.TrimLeft(s[i:], "0123456789.eE+-"))
			number, err := jsonNumber(s[i : i+n])
			if err != nil {
				return err
			}
			i, digits = i+n-1, digits+len(number)
			// jsonb writes 1e100000 in full, so a short text could otherwise grow without bound.
			if digits > txnlimit.MaxRecordBytes {
				return errExpands
			}
		}
	}
	return nil
}

// jsonbForm formats JSON as the jsonb type does. Numbers keep all their digits.
func jsonbForm(s string) (string, error) {
	if _, err := jsonForm(s); err != nil {
		return "", err
	}
	decoder := json.NewDecoder(strings.NewReader(s))
	decoder.UseNumber()
	var value any
	if err := decoder.Decode(&value); err != nil {
		return "", errors.New("the value is not JSON")
	}
	out, err := appendJSONB(make([]byte, 0, len(s)), value)
	return string(out), err
}

// checkEscapes rejects the escapes that jsonb cannot store: NUL and unpaired surrogates.
func checkEscapes(s string) error {
	code := func(at int) rune {
		if at+6 > len(s) || s[at:at+2] != `\u` {
			return -1
		}
		n, err := strconv.ParseUint(s[at+2:at+6], 16, 16)
		if err != nil {
			return -1
		}
		return rune(n)
	}
	for i := 0; i < len(s); i++ {
		if s[i] != '\\' {
			continue
		}
		switch r := code(i); {
		case r == 0:
			return errors.New("the JSON contains a NUL character")
		case utf16.IsSurrogate(r):
			if utf16.DecodeRune(r, code(i+6)) == '\uFFFD' {
				return errors.New("the JSON contains an unpaired surrogate")
			}
			// Skip both escapes, or the second half would look unpaired.
			i += 11
		default:
			i++ // skip the escaped character
		}
	}
	return nil
}

var jsonNumber = numericForm(0, 0)

func appendJSONB(b []byte, value any) ([]byte, error) {
	var err error
	switch v := value.(type) {
	case map[string]any:
		keys := make([]string, 0, len(v))
		for k := range v {
			keys = append(keys, k)
		}
		slices.SortFunc(keys, func(a, b string) int { // jsonb orders keys by length, then bytewise
			if len(a) != len(b) {
				return len(a) - len(b)
			}
			return strings.Compare(a, b)
		})
		b = append(b, '{')
		for i, k := range keys {
			if i > 0 {
				b = append(b, ", "...)
			}
			b, _ = appendString(b, k)
			if b, err = appendJSONB(append(b, ": "...), v[k]); err != nil {
				return nil, err
			}
		}
		return append(b, '}'), nil
	case []any:
		b = append(b, '[')
		for i, item := range v {
			if i > 0 {
				b = append(b, ", "...)
			}
			if b, err = appendJSONB(b, item); err != nil {
				return nil, err
			}
		}
		return append(b, ']'), nil
	case json.Number:
		number, err := jsonNumber(v.String())
		return append(b, number...), err
	case string:
		b, _ = appendString(b, v)
		return b, nil
	case bool:
		return strconv.AppendBool(b, v), nil
	default:
		return append(b, "null"...), nil
	}
}

// arrayForm returns the Form for a one-dimensional array, such as {a,"b c",NULL}.
func arrayForm(item Form) Form {
	return func(s string) (string, error) {
		items, err := ParseArray(s)
		if err != nil {
			return "", err
		}
		size := 0
		for i, v := range items {
			if v == nil {
				continue
			}
			written, err := item(*v)
			if err != nil {
				return "", err
			}
			items[i], size = &written, size+len(written)
			// As in checkNumbers, the items can be far longer than their text.
			if size > txnlimit.MaxRecordBytes {
				return "", errExpands
			}
		}
		return FormatArray(items), nil
	}
}

var errArray = errors.New(`the value is not an array such as {a,"b c",NULL}`)

// ParseArray parses a one-dimensional array in PostgreSQL's output format. A nil element represents
// NULL.
func ParseArray(s string) ([]*string, error) {
	if len(s) < 2 || s[0] != '{' || s[len(s)-1] != '}' {
		return nil, errArray
	}
	s = s[1 : len(s)-1]
	items := []*string{}
	// The condition tests s, so it only skips the empty array. After a trailing comma, the empty rest is an error.
	for rest := s; len(s) > 0; {
		item, quoted, n := arrayItem(rest)
		if n < 0 || !quoted && (item == "" || strings.ContainsAny(item, `{}"`)) {
			return nil, errArray
		}
		if !quoted && strings.EqualFold(item, "null") {
			items = append(items, nil)
		} else {
			items = append(items, &item)
		}
		if n == len(rest) {
			break
		}
		if rest[n] != ',' {
			return nil, errArray
		}
		rest = rest[n+1:]
	}
	return items, nil
}

// arrayItem parses the first element of s and returns the number of bytes consumed. n is negative
// if a quoted element is unterminated.
func arrayItem(s string) (item string, quoted bool, n int) {
	quoted = strings.HasPrefix(s, `"`)
	if !quoted {
		n = strings.IndexByte(s, ',')
		if n < 0 {
			n = len(s)
		}
		return strings.TrimSpace(s[:n]), false, n
	}
	var text bytes.Buffer
	for i := 1; i < len(s); i++ {
		switch s[i] {
		case '"':
			return text.String(), true, i + 1
		case '\\':
			i++
			if i == len(s) {
				return "", true, -1
			}
		}
		text.WriteByte(s[i])
	}
	return "", true, -1
}

var escapeItem = strings.NewReplacer(`\`, `\\`, `"`, `\"`)

// FormatArray is the inverse of ParseArray.
func FormatArray(items []*string) string {
	out := make([]string, len(items))
	for i, v := range items {
		switch {
		case v == nil:
			out[i] = "NULL"
		case *v == "" || strings.ContainsAny(*v, "{}\",\\ \t\n\r\v\f") || strings.EqualFold(*v, "null"):
			out[i] = `"` + escapeItem.Replace(*v) + `"`
		default:
			out[i] = *v
		}
	}
	return "{" + strings.Join(out, ",") + "}"
}
