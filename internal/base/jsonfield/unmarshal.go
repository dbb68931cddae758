package jsonfield

import (
	"bytes"
	"encoding/json"
	"errors"
	"regexp"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
)

const maskName protoreflect.FullName = "google.protobuf.FieldMask"

// Unmarshal is like protojson.Unmarshal, but a field mask may name a field as a response does, or be "*". If
// ignoreUnknown is true, it skips the members that name no field. protojson's own option for that also skips a
// misspelled value of an enum, which would reset its field.
//
// Unmarshal returns the JSON that it has decoded, which lacks the skipped members.
func Unmarshal(data []byte, m proto.Message, ignoreUnknown bool) ([]byte, error) {
	err := protojson.Unmarshal(data, m)
	if err == nil || !json.Valid(data) { // json.Valid also limits the depth of the recursion below
		return data, err
	}
	r := rewriter{in: json.NewDecoder(bytes.NewReader(data)), ignoreUnknown: ignoreUnknown}
	r.in.UseNumber()
	r.value(m.ProtoReflect().Descriptor(), false)
	if !r.skipped && len(r.masks) == 0 { // keep the error whose position is in the client's text
		return data, err
	}
	if err := protojson.Unmarshal(r.out, m); err != nil {
		return r.out, err
	}
	protowalk.EachMessage(m.ProtoReflect(), func(part protoreflect.Message) bool {
		if part.Descriptor().FullName() == maskName {
			r.restore(part.Mutable(part.Descriptor().Fields().ByName("paths")).List())
		}
		return true
	})
	return r.out, nil
}

// errorPosition matches the start of protojson's errors.
var errorPosition = regexp.MustCompile(`^proto:[ \x{a0}]|\(line \d+:\d+\):[ \x{a0}]`)

// UnmarshalAssembled is protojson.Unmarshal and CheckNumbers for JSON that a program has assembled from a person's input.
// Its errors name no position, because that person has never seen the JSON.
func UnmarshalAssembled(data []byte, m proto.Message) error {
	if err := protojson.Unmarshal(data, m); err != nil {
		return errors.New(errorPosition.ReplaceAllString(err.Error(), ""))
	}
	return CheckNumbers(data, m.ProtoReflect().Descriptor())
}

// rewriter copies valid JSON into a form that protojson accepts. That form cannot express every path, so each mask
// is replaced with a placeholder.
type rewriter struct {
	in            *json.Decoder
	out           []byte
	ignoreUnknown bool
	skipped       bool
	// masks has the text of each mask, by the number in its placeholder.
	masks []string
}

// value copies a value that is or holds messages of type md, which is nil for any other value.
func (r *rewriter) value(md protoreflect.MessageDescriptor, isMap bool) {
	token, _ := r.in.Token() // the JSON is valid
	switch token {
	case json.Delim('['):
		r.out = append(r.out, '[')
		for r.in.More() {
			r.separate()
			r.value(md, false)
		}
		r.end(']')
	case json.Delim('{'):
		r.out = append(r.out, '{')
		for r.in.More() {
			r.member(md, isMap)
		}
		r.end('}')
	default:
		if text, ok := token.(string); ok && md != nil && md.FullName() == maskName && strings.TrimSpace(text) != "" {
			token = "m" + strconv.Itoa(len(r.masks))
			r.masks = append(r.masks, text)
		}
		r.scalar(token)
	}
}

// member copies a field of a message of type md, or an entry of a map with such values.
func (r *rewriter) member(md protoreflect.MessageDescriptor, isEntry bool) {
	token, _ := r.in.Token()
	name, _ := token.(string)
	var inner protoreflect.MessageDescriptor
	isMap := false
	switch {
	case isEntry:
		inner = md
	case md == nil || md.FullName().Parent() == "google.protobuf": // the members of a well-known type are not its fields
	case Of(md, name) != nil:
		fd := Of(md, name)
		isMap = fd.IsMap()
		if isMap {
			fd = fd.MapValue()
		}
		inner = fd.Message()
	case r.ignoreUnknown:
		r.skipped = true
		_ = r.in.Decode(new(json.RawMessage))
		return
	}
	r.separate()
	r.scalar(name)
	r.out = append(r.out, ':')
	r.value(inner, isMap)
}

func (r *rewriter) scalar(token json.Token) {
	text, _ := json.Marshal(token) // cannot fail: it has just been decoded
	r.out = append(r.out, text...)
}

// separate adds a comma, except before the first element.
func (r *rewriter) separate() {
	if last := r.out[len(r.out)-1]; last != '[' && last != '{' {
		r.out = append(r.out, ',')
	}
}

func (r *rewriter) end(delimiter byte) {
	_, _ = r.in.Token()
	r.out = append(r.out, delimiter)
}

// restore replaces the placeholder in a decoded mask with the paths that it stands for.
func (r *rewriter) restore(paths protoreflect.List) {
	if paths.Len() != 1 {
		return
	}
	i, err := strconv.Atoi(strings.TrimPrefix(paths.Get(0).String(), "m"))
	if err != nil || i >= len(r.masks) {
		return
	}
	paths.Truncate(0)
	for path := range strings.SplitSeq(r.masks[i], ",") {
		paths.Append(protoreflect.ValueOfString(snakeCase(strings.TrimSpace(path))))
	}
}

// snakeCase converts the names in a path as protojson would, except for those that have an underscore already.
func snakeCase(path string) string {
	names := strings.Split(path, ".")
	for i, name := range names {
		if strings.Contains(name, "_") {
			continue
		}
		var b strings.Builder
		for _, c := range name {
			if c >= 'A' && c <= 'Z' {
				b.WriteByte('_')
				c += 'a' - 'A'
			}
			b.WriteRune(c)
		}
		names[i] = b.String()
	}
	return strings.Join(names, ".")
}
