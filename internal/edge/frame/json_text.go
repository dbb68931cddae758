package frame

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"unicode/utf16"
	"unicode/utf8"
)

// This file splits JSON that checkJSON has accepted. encoding/json would validate and copy a body again at each level
// of its frame, which costs more than its transaction.

func checkJSON(data []byte) error {
	if !utf8.Valid(data) {
		return errors.New("not valid UTF-8")
	}
	if !json.Valid(data) {
		return fmt.Errorf("not valid JSON: %w", json.Unmarshal(data, new(any)))
	}
	return CheckEscapes(data)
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
	for at := 0; ; {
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
}

// items reads the members of an object, or the elements of an array. The zero value has none.
type items struct {
	// name is nil in an array. value has no surrounding space.
	name, value []byte

	rest []byte // starts at the bracket or the comma before the next item
}

func membersOf(value []byte) (items, error) { return itemsOf(value, '{', "not a JSON object") }

func elementsOf(value []byte) (items, error) { return itemsOf(value, '[', "not a list") }

func itemsOf(value []byte, bracket byte, otherwise string) (items, error) {
	value = bytes.TrimSpace(value)
	if value[0] != bracket {
		return items{}, errors.New(otherwise)
	}
	return items{rest: value[:len(value)-1]}, nil
}

// next advances to the next item, and reports whether there is one.
func (it *items) next() bool {
	it.cut()
	if len(it.rest) > 0 && it.rest[0] == ':' {
		it.name = unquote(it.value)
		it.cut()
	}
	return len(it.value) > 0
}

// cut moves the text up to the next colon or comma of this level to it.value.
func (it *items) cut() {
	data, at := it.rest, min(1, len(it.rest))
	from := at
	for depth := 0; at < len(data) && (depth > 0 || data[at] != ',' && data[at] != ':'); at++ {
		switch data[at] {
		case '{', '[':
			depth++
		case '}', ']':
			depth--
		case '"':
			for at++; data[at] != '"'; at++ {
				if data[at] == '\\' {
					at++
				}
			}
		}
	}
	it.value, it.rest = bytes.TrimSpace(data[from:at]), data[at:]
}

// unquote returns the text of a JSON string, which may be a part of it.
func unquote(value []byte) []byte {
	if bytes.IndexByte(value, '\\') < 0 {
		return value[1 : len(value)-1]
	}
	var s string
	_ = json.Unmarshal(value, &s) // cannot fail: it is a valid string
	return []byte(s)
}

// stringOf is like text for a JSON value.
func stringOf(value []byte, likely string) (string, error) {
	if value[0] != '"' {
		return "", errors.New("not a string")
	}
	return text(unquote(value), likely)
}

func appendString(b []byte, s string) []byte {
	out := append(b, '"')
	for i := range len(s) {
		switch c := s[i]; {
		case c < ' ' || c > '~':
			quoted, _ := json.Marshal(s) // cannot fail for a string
			return append(b, quoted...)
		case c == '"' || c == '\\': // every ETag has quotes
			out = append(out, '\\', c)
		default:
			out = append(out, c)
		}
	}
	return append(out, '"')
}
