package frame

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/go-json-experiment/json/jsontext"

	"github.com/rocketcycle/rocketcycle/internal/base/jsonread"
)

// CheckJSON explains why data is not valid JSON, or has a string that is not text. The error gives the position.
func CheckJSON(data []byte) error {
	if !utf8.Valid(data) {
		return fmt.Errorf("not valid UTF-8 (at byte %d)", invalidAt(data))
	}
	if !json.Valid(data) {
		syntax, _ := errors.AsType[*json.SyntaxError](json.Unmarshal(data, new(json.RawMessage))) // it begins with the same check
		return fmt.Errorf("not valid JSON: %w (at byte %d)", syntax, syntax.Offset)
	}
	if err := CheckEscapes(data); err != nil {
		return fmt.Errorf("not valid text: %w", err)
	}
	return nil
}

func invalidAt(data []byte) int {
	at := 0
	for at < len(data) {
		r, size := utf8.DecodeRune(data[at:])
		if r == utf8.RuneError && size == 1 {
			break
		}
		at += size
	}
	return at
}

// CheckEscapes returns an error with the position of the first unpaired surrogate escape, such as a
// lone \ud800, in otherwise valid JSON. Without this check, protojson would report an unexpected
// end of input and encoding/json would substitute U+FFFD.
func CheckEscapes(data []byte) error {
	unit := func(at int) rune {
		if at+6 > len(data) || data[at] != '\\' || data[at+1] != 'u' {
			return 0
		}
		n, _ := strconv.ParseUint(string(data[at+2:at+6]), 16, 16)
		return rune(n) // the value fits in 16 bits
	}
	for at := 0; at < len(data); {
		next := bytes.IndexByte(data[at:], '\\')
		if next < 0 {
			return nil
		}
		at += next
		switch r := unit(at); {
		case !utf16.IsSurrogate(r):
			at += 2
		case utf16.DecodeRune(r, unit(at+6)) != utf8.RuneError:
			at += 12
		default:
			return fmt.Errorf("%s is an unpaired surrogate, not a valid character (at byte %d)", data[at:at+6], at+1)
		}
	}
	return nil
}

// readJSON calls read, which must consume one value of data. Invalid JSON takes precedence over the error of read.
func readJSON(data []byte, read func(*jsonread.Reader) error) error {
	in := jsonread.Open(data)
	err := read(in)
	if !in.Close() {
		return cmp.Or(CheckJSON(data), errors.New("not valid JSON"))
	}
	return err
}

// enter moves into an object or a list. If the next value is something else, it consumes that, and returns an error.
func enter(in *jsonread.Reader, bracket byte) error {
	if in.Enter(bracket) {
		return nil
	}
	in.Value()
	if bracket == '[' {
		return errors.New("not a list")
	}
	return errors.New("not a JSON object")
}

// stringOf is like text for a JSON value.
func stringOf(value []byte, likely string) (string, error) {
	unquoted, ok := jsonread.Text(value)
	if !ok {
		return "", cmp.Or(CheckEscapes(value), errors.New("not a string"))
	}
	return text(unquoted, likely)
}

func appendString(b []byte, s string) []byte {
	b, _ = jsontext.AppendQuote(b, s) // the error only says that it has replaced invalid UTF-8
	return b
}
