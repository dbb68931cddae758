package jsonfield

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// CheckNumbers returns an error for the first field, in name order, whose number protojson would
// silently round. For example, google.protobuf.Value and Struct store every number as a double, so
// 9007199254740993 becomes 9007199254740992. Fields declared as float or double are expected to
// round fractions, so only integers are checked there.
func CheckNumbers(data []byte, md protoreflect.MessageDescriptor) error {
	if !changesNumber(data) {
		return nil
	}
	d := json.NewDecoder(bytes.NewReader(data))
	d.UseNumber()
	var tree any
	if d.Decode(&tree) != nil {
		return nil //nolint:nilerr // the decoder reports the error
	}
	return changedIn(tree, md, "")
}

// CheckText is like CheckNumbers for a single value from a URL path or query.
func CheckText(fd protoreflect.FieldDescriptor, name, text string) error {
	kind := fd.Kind()
	if fd.Message() != nil {
		switch fd.Message().FullName() {
		case "google.protobuf.DoubleValue":
			kind = protoreflect.DoubleKind
		case "google.protobuf.FloatValue":
			kind = protoreflect.FloatKind
		}
	}
	return changedFloat(json.Number(text), name, bitsOf(kind))
}

// changesNumber reports whether data contains a number that would lose precision when it is stored:
// any number that a double cannot hold, or an integer that a float cannot hold.
func changesNumber(data []byte) bool {
	for at := 0; at < len(data); at++ {
		switch c := data[at]; {
		case c == '"':
			for at++; at < len(data) && data[at] != '"'; at++ {
				if data[at] == '\\' {
					at++
				}
			}
		case c == '-' || c >= '0' && c <= '9':
			from := at
			for at < len(data) && strings.IndexByte("+-.0123456789eE", data[at]) >= 0 {
				at++
			}
			text := string(data[from:at])
			if _, same := asFloat(text, 64); !same {
				return true
			}
			if _, same := asFloat(text, 32); !same && isWhole(text) {
				return true
			}
			at--
		}
	}
	return false
}

// asFloat parses text as a 32- or 64-bit float, and reports whether formatting the result with the
// same precision gives the same digits.
func asFloat(text string, bits int) (float64, bool) {
	room := 15 // number of significant digits that a double always preserves
	if bits == 32 {
		room = 7 // number of digits of an integer that a float always preserves
	}
	if len(text) <= room && !strings.ContainsAny(text, "eE") {
		return 0, true
	}
	f, err := strconv.ParseFloat(text, bits)
	if err != nil {
		return f, true // leave it to the decoder to reject this number
	}
	want := digits(text)
	return f, want == digits(strconv.FormatFloat(f, 'e', max(len(want)-1, 0), 64))
}

func isWhole(text string) bool {
	return strings.Trim(strings.TrimPrefix(text, "-"), "0123456789") == ""
}

// bitsOf returns the size of a floating-point kind in bits, or 0 for other kinds.
func bitsOf(kind protoreflect.Kind) int {
	switch kind {
	case protoreflect.DoubleKind:
		return 64
	case protoreflect.FloatKind:
		return 32
	default:
		return 0
	}
}

// digits returns the significant digits of a number.
func digits(text string) string {
	if i := strings.IndexAny(text, "eE"); i >= 0 {
		text = text[:i]
	}
	return strings.Trim(strings.NewReplacer("-", "", ".", "").Replace(text), "0")
}

// changedIn returns an error if a number in the decoded JSON of a message would be rounded.
func changedIn(tree any, md protoreflect.MessageDescriptor, path string) error {
	switch md.FullName() {
	case "google.protobuf.Value", "google.protobuf.Struct", "google.protobuf.ListValue":
		return changedValue(tree, path)
	case "google.protobuf.DoubleValue":
		return changedFloat(tree, path, 64)
	case "google.protobuf.FloatValue":
		return changedFloat(tree, path, 32)
	}
	object, ok := tree.(map[string]any)
	if !ok {
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(object)) {
		fd := Of(md, name)
		if fd == nil {
			continue
		}
		fd, values := Elements(fd, object[name])
		for _, v := range values {
			var err error
			if fd.Message() != nil {
				err = changedIn(v, fd.Message(), join(path, name))
			} else {
				err = changedFloat(v, join(path, name), bitsOf(fd.Kind()))
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func join(path, name string) string {
	if path == "" {
		return name
	}
	return path + "." + name
}

func changedFloat(value any, path string, bits int) error {
	n, ok := value.(json.Number)
	if !ok || bits == 0 || !isWhole(n.String()) {
		return nil
	}
	return changedNumber(n, path, bits)
}

func changedNumber(n json.Number, path string, bits int) error {
	f, same := asFloat(n.String(), bits)
	if same {
		return nil
	}
	kind, precision := "double", 53
	if bits == 32 {
		kind, precision = "float", 24
	}
	err := fmt.Errorf("%s would be rounded to %s, because a %s has %d bits of precision; use a string to keep the exact value",
		n, strconv.FormatFloat(f, 'f', -1, bits), kind, precision)
	if path != "" {
		err = fmt.Errorf("field %q: %w", path, err)
	}
	return err
}

// changedValue returns an error if a number in the decoded JSON of a google.protobuf.Value would be
// rounded.
func changedValue(value any, path string) error {
	switch v := value.(type) {
	case json.Number:
		return changedNumber(v, path, 64)
	case []any:
		for _, one := range v {
			if err := changedValue(one, path); err != nil {
				return err
			}
		}
	case map[string]any:
		for _, name := range slices.Sorted(maps.Keys(v)) {
			if err := changedValue(v[name], join(path, name)); err != nil {
				return err
			}
		}
	}
	return nil
}
