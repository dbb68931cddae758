package apijson

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"strconv"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
)

// Marshal encodes m as compact JSON that includes unset fields. It fails if a JS_NUMBER is beyond 2^53, because a client
// would round it.
func Marshal(m proto.Message) ([]byte, error) {
	raw, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(m)
	if err != nil {
		return nil, err
	}
	var compact bytes.Buffer // the whitespace in protojson's output varies between builds
	compact.Grow(len(raw))
	if err := json.Compact(&compact, raw); err != nil {
		return nil, err
	}
	md := m.ProtoReflect().Descriptor()
	if !layoutOf(md).differs {
		return compact.Bytes(), nil
	}
	w := rewriter{in: compact.Bytes(), out: raw[:0]}
	w.message(md)
	if w.err != nil {
		return nil, w.err
	}
	return w.out, nil
}

// CheckNumbers returns an error if a request has a JS_NUMBER beyond 2^53, which its sender may have rounded already.
func CheckNumbers(m proto.Message) error {
	if !layoutOf(m.ProtoReflect().Descriptor()).hasNumbers {
		return nil
	}
	var err error
	protowalk.EachMessage(m.ProtoReflect(), func(part protoreflect.Message) bool {
		for fd, v := range part.Range {
			if !codec.IsJSNumber(fd) {
				continue
			}
			if !fd.IsList() {
				err = cmp.Or(err, checkNumber(fd, v.String()))
				continue
			}
			for i := range v.List().Len() {
				err = cmp.Or(err, checkNumber(fd, v.List().Get(i).String()))
			}
		}
		return err == nil
	})
	return err
}

func checkNumber(fd protoreflect.FieldDescriptor, digits string) error {
	if n, err := strconv.ParseInt(digits, 10, 64); err != nil || n > codec.MaxJSNumber || n < -codec.MaxJSNumber {
		return fmt.Errorf("field %s: %w", fd.Name(), codec.ErrJSNumber)
	}
	return nil
}

// rewriter applies layouts to the output of protojson, which has no hooks for names or numbers. The input is valid and
// compact. Each method moves one part of it to the output.
type rewriter struct {
	in, out []byte
	err     error
}

func (w *rewriter) message(md protoreflect.MessageDescriptor) {
	if md == nil || w.in[0] != '{' || !layoutOf(md).differs {
		w.copyValue()
		return
	}
	if md.FullName() == anyName {
		w.packed(md)
		return
	}
	members := layoutOf(md).members
	w.each(func() {
		key := w.takeValue()
		m, known := members[string(key[1:len(key)-1])]
		if known { // otherwise it is "@type", or an extension
			key = m.key
		}
		w.out = append(w.out, key...)
		w.copyByte() // the colon
		if known {
			w.field(m)
		} else {
			w.copyValue()
		}
	})
}

// packed rewrites an Any. Its first member is "@type", and the others are the fields of its content.
func (w *rewriter) packed(md protoreflect.MessageDescriptor) {
	rest, ok := bytes.CutPrefix(w.in, []byte(`{"@type":`))
	if !ok { // it is empty
		w.copyValue()
		return
	}
	quoted := rest[:valueLength(rest)]
	var url string
	_ = json.Unmarshal(quoted, &url) // cannot fail: protojson has written it
	content, err := protoregistry.GlobalTypes.FindMessageByURL(url)
	switch {
	case err != nil:
		w.err = err
		w.copyValue()
	case content.Descriptor().FullName() == anyName: // like any well-known type, it is wrapped in a member "value"
		w.copyBytes(len(`{"@type":`) + len(quoted) + len(`,"value":`))
		w.packed(md)
		w.copyByte()
	default:
		w.message(content.Descriptor())
	}
}

func (w *rewriter) field(m member) {
	switch {
	case m.field.IsMap():
		w.each(func() {
			w.copyValue() // the key
			w.copyByte()
			w.message(m.field.MapValue().Message())
		})
	case m.field.IsList():
		w.each(func() { w.element(m) })
	default:
		w.element(m)
	}
}

func (w *rewriter) element(m member) {
	if !m.isNumber || w.in[0] != '"' { // an unset field of proto2 is null
		w.message(m.field.Message())
		return
	}
	digits := bytes.Trim(w.takeValue(), `"`)
	w.err = cmp.Or(w.err, checkNumber(m.field, string(digits)))
	w.out = append(w.out, digits...)
}

// each copies the brackets and commas of an object or an array, and calls item for each of its members or elements.
func (w *rewriter) each(item func()) {
	w.copyByte()
	for w.in[0] != '}' && w.in[0] != ']' {
		item()
		if w.in[0] == ',' {
			w.copyByte()
		}
	}
	w.copyByte()
}

func (w *rewriter) copyByte()  { w.copyBytes(1) }
func (w *rewriter) copyValue() { w.copyBytes(valueLength(w.in)) }

func (w *rewriter) copyBytes(n int) {
	w.out = append(w.out, w.in[:n]...)
	w.in = w.in[n:]
}

// takeValue removes a value from the input, and returns it.
func (w *rewriter) takeValue() []byte {
	value := w.in[:valueLength(w.in)]
	w.in = w.in[len(value):]
	return value
}

// valueLength returns the length of the value or key with which text begins.
func valueLength(text []byte) int {
	depth, inString := 0, false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '\\':
			i++
		case c == '"':
			inString = !inString
		case inString:
		case c == '{' || c == '[':
			depth++
		case depth == 0 && (c == ',' || c == ':' || c == '}' || c == ']'):
			return i
		case c == '}' || c == ']':
			depth--
		}
	}
	return len(text)
}
