// Package jsonread walks through JSON that is in memory, without copying it. It validates as it goes, and refuses
// invalid UTF-8 too. A name may repeat within an object, and an unpaired surrogate spoils only its own string.
package jsonread

import (
	"bytes"
	"sync"
	"unicode/utf8"

	"github.com/go-json-experiment/json/jsontext"
)

// space has the characters that may surround a token.
const space = " \t\r\n"

// Reader reads one JSON value. Once it has met invalid JSON, it finds nothing more.
type Reader struct {
	data    []byte
	decoder jsontext.Decoder
	// source is a bytes.Buffer, because the decoder copies from any other reader.
	source  bytes.Buffer
	invalid bool
}

var (
	readers = sync.Pool{New: func() any { return new(Reader).reset() }}
	options = []jsontext.Options{jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true)}
)

func (r *Reader) reset() *Reader {
	r.data, r.source = nil, bytes.Buffer{}
	r.decoder.Reset(&r.source, options...)
	return r
}

// Open returns a Reader for data. What its methods return may be part of data.
func Open(data []byte) *Reader {
	r := readers.Get().(*Reader)
	r.data, r.source, r.invalid = data, *bytes.NewBuffer(data), !utf8.Valid(data)
	return r
}

// Close ends the use of r. It reports whether r has read all of the data, and that was one valid value.
func (r *Reader) Close() (valid bool) {
	_, values := r.decoder.StackIndex(0)
	valid = !r.invalid && values == 1 && r.decoder.StackDepth() == 0 && len(bytes.TrimLeft(r.decoder.UnreadBuffer(), space)) == 0
	readers.Put(r.reset())
	return valid
}

// Enter moves past the next token if that is the given bracket, '{' or '[', and reports whether it was.
func (r *Reader) Enter(bracket byte) bool { return r.skip(jsontext.Kind(bracket)) }

// Null moves past the next value if that is null, and reports whether it was.
func (r *Reader) Null() bool { return r.skip(jsontext.KindNull) }

func (r *Reader) skip(kind jsontext.Kind) bool {
	if r.invalid || r.decoder.PeekKind() != kind {
		return false
	}
	_, err := r.decoder.ReadToken()
	r.invalid = err != nil
	return !r.invalid
}

// More reports whether the current object or array has another item. If not, it moves past the closing bracket.
func (r *Reader) More() bool {
	switch next := r.decoder.PeekKind(); next {
	case jsontext.KindEndObject, jsontext.KindEndArray:
		r.skip(next)
		return false
	case jsontext.KindInvalid:
		r.invalid = true
		return false
	default:
		return !r.invalid
	}
}

// Value returns the next value without surrounding space, or nil if it is invalid.
func (r *Reader) Value() []byte {
	var value []byte
	var err error
	next, from := r.decoder.PeekKind(), r.decoder.InputOffset()
	if (next == jsontext.KindBeginObject || next == jsontext.KindBeginArray) && mayBeDeep(r.data[from:]) {
		err = r.decoder.SkipValue()
		end := r.decoder.InputOffset()
		value = bytes.TrimLeft(r.data[from:end:end], space+",:")
	} else {
		value, err = r.decoder.ReadValue()
	}
	r.invalid = r.invalid || err != nil
	if r.invalid {
		return nil
	}
	return value
}

// mayBeDeep reports whether data is unfit for Decoder.ReadValue. That is faster than SkipValue, but it recurses, so 10 KB of
// brackets would leave the goroutine with a stack of megabytes.
func mayBeDeep(data []byte) bool {
	const maxBytes, maxBrackets = 2 << 10, 32
	return len(data) > maxBytes || bytes.Count(data, []byte("{"))+bytes.Count(data, []byte("[")) > maxBrackets
}

// Name returns the name of the next member of an object. An unpaired surrogate in it makes the data invalid.
func (r *Reader) Name() []byte {
	name, ok := Text(r.Value())
	r.invalid = !ok
	return name
}

// Text returns the text in a result of Reader.Value, and whether that is a string without an unpaired surrogate.
func Text(value []byte) (text []byte, ok bool) {
	switch {
	case len(value) == 0 || value[0] != '"':
		return nil, false
	case bytes.IndexByte(value, '\\') < 0:
		return value[1 : len(value)-1], true
	}
	text, err := jsontext.AppendUnquote(nil, value)
	return text, err == nil
}
