package gateway

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/jsonfield"
	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
)

// jsonpb is the JSON encoding. It uses the field names of the .proto file and includes unset
// fields.
var jsonpb = runtime.JSONPb{MarshalOptions: protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}}

// marshalJSON encodes m as compact JSON. The whitespace in protojson's output varies between
// builds.
func marshalJSON(m proto.Message) ([]byte, error) {
	raw, err := jsonpb.Marshal(m)
	if err != nil {
		return nil, err
	}
	var compact bytes.Buffer
	compact.Grow(len(raw))
	err = json.Compact(&compact, raw)
	return compact.Bytes(), err
}

// unmarshalJSON decodes a message, accepting both proto and JSON field names. It rejects unknown
// fields and numbers that would lose precision.
func unmarshalJSON(data []byte, m proto.Message) error {
	if !utf8.Valid(data) {
		return fmt.Errorf("the body is not valid UTF-8 (at byte %d)", invalidAt(data))
	}
	var raw json.RawMessage
	if err := json.Unmarshal(data, &raw); err != nil {
		if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
			return fmt.Errorf("the body is not valid JSON: %w (at byte %d)", err, syntax.Offset)
		}
		return fmt.Errorf("the body is not valid JSON: %w", err)
	}
	if err := frame.CheckEscapes(data); err != nil {
		return err
	}
	md := m.ProtoReflect().Descriptor()
	err := jsonpb.Unmarshal(data, m)
	if err == nil {
		return jsonfield.CheckNumbers(data, md)
	}
	var tree any
	if json.Unmarshal(data, &tree) == nil {
		if unknown := unknownField(tree, md, ""); unknown != nil {
			return unknown
		}
	}
	return errors.New(tidy(err.Error()))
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

// unknownField returns an error for the first unknown field in tree, in name order, or nil.
func unknownField(tree any, md protoreflect.MessageDescriptor, path string) error {
	object, ok := tree.(map[string]any)
	if !ok || md.FullName().Parent() == "google.protobuf" {
		return nil // well-known types have special JSON forms
	}
	for _, name := range slices.Sorted(maps.Keys(object)) {
		fd := jsonfield.Of(md, name)
		if fd == nil {
			names := make([]string, md.Fields().Len())
			for i := range names {
				names[i] = md.Fields().Get(i).TextName()
			}
			return fmt.Errorf("unknown field %q%s; the fields of %s are %s",
				path+name, suggest.Hint(name, names), md.FullName(), strings.Join(names, ", "))
		}
		fd, values := jsonfield.Elements(fd, object[name])
		if fd.Message() == nil {
			continue
		}
		for _, v := range values {
			if err := unknownField(v, fd.Message(), path+name+"."); err != nil {
				return err
			}
		}
	}
	return nil
}

// protoPrefix matches the "proto:" prefix of protobuf errors. The library sometimes follows it with
// a non-breaking space to discourage callers from depending on the text.
var protoPrefix = regexp.MustCompile(`^proto:[\s\x{a0}]*(syntax error )?`)

func tidy(message string) string {
	return strings.ReplaceAll(protoPrefix.ReplaceAllString(message, ""), "\u00a0", " ")
}
