package edgecmd

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"io"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
)

// writeJSON writes a response as indented JSON.
func writeJSON(w io.Writer, m proto.Message) error {
	text, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(m)
	if err != nil {
		return err
	}
	var b bytes.Buffer
	if err := json.Indent(&b, terminal.JSON(text), "", "  "); err != nil {
		return err
	}
	b.WriteByte('\n')
	_, err = w.Write(b.Bytes())
	return err
}

// WriteText writes a response in human-readable form: one field per line, in declaration order,
// with aligned values.
func WriteText(w io.Writer, m proto.Message) error {
	var b strings.Builder
	textMessage(&b, m.ProtoReflect(), "")
	if b.Len() == 0 {
		b.WriteString("ok\n")
	}
	_, err := io.WriteString(w, b.String())
	return err
}

func textMessage(b *strings.Builder, m protoreflect.Message, indent string) {
	fields := m.Descriptor().Fields()
	width := 0
	for i := range fields.Len() {
		if fd := fields.Get(i); shown(m, fd) {
			width = max(width, len(fd.TextName()))
		}
	}
	for i := range fields.Len() {
		fd := fields.Get(i)
		if !shown(m, fd) {
			continue
		}
		name, v := fd.TextName(), m.Get(fd)
		one := func(text string) {
			_, _ = terminal.Fprintf(b, "%s%s:%s %s\n", indent, name, strings.Repeat(" ", width-len(name)), text)
		}
		switch {
		case fd.IsMap():
			if v.Map().Len() == 0 {
				one("{}")
				continue
			}
			_, _ = terminal.Fprintf(b, "%s%s:\n", indent, name)
			textMap(b, fd, v.Map(), indent+"  ")
		case fd.IsList():
			if v.List().Len() == 0 {
				one("[]")
				continue
			}
			_, _ = terminal.Fprintf(b, "%s%s:\n", indent, name)
			for i := range v.List().Len() {
				textItem(b, fd, v.List().Get(i), indent+"  ")
			}
		case fd.Message() != nil && !wellKnown(fd.Message()):
			if !m.Has(fd) {
				one("none")
				continue
			}
			_, _ = terminal.Fprintf(b, "%s%s:\n", indent, name)
			textMessage(b, v.Message(), indent+"  ")
		default:
			one(textScalar(fd, v))
		}
	}
}

// shown reports whether to print a field. Unset oneof members and unset well-known messages are
// omitted.
func shown(m protoreflect.Message, fd protoreflect.FieldDescriptor) bool {
	return m.Has(fd) || fd.ContainingOneof() == nil && (!wellKnownMessage(fd))
}

func wellKnownMessage(fd protoreflect.FieldDescriptor) bool {
	return fd.Message() != nil && !fd.IsMap() && !fd.IsList() && wellKnown(fd.Message())
}

// textItem writes a list element, with a dash on its first line.
func textItem(b *strings.Builder, fd protoreflect.FieldDescriptor, v protoreflect.Value, indent string) {
	if fd.Message() == nil || wellKnown(fd.Message()) {
		_, _ = terminal.Fprintf(b, "%s- %s\n", indent, textScalar(fd, v))
		return
	}
	var item strings.Builder
	textMessage(&item, v.Message(), indent+"  ")
	text := item.String()
	if text == "" {
		text = indent + "  {}\n"
	}
	b.WriteString(indent + "- " + strings.TrimPrefix(text, indent+"  "))
}

func textMap(b *strings.Builder, fd protoreflect.FieldDescriptor, m protoreflect.Map, indent string) {
	keys := make([]protoreflect.MapKey, 0, m.Len())
	m.Range(func(k protoreflect.MapKey, _ protoreflect.Value) bool {
		keys = append(keys, k)
		return true
	})
	slices.SortFunc(keys, func(a, b protoreflect.MapKey) int { return strings.Compare(a.String(), b.String()) })
	for _, k := range keys {
		if value := fd.MapValue(); value.Message() != nil && !wellKnown(value.Message()) {
			_, _ = terminal.Fprintf(b, "%s%s:\n", indent, printable(k.String()))
			textMessage(b, m.Get(k).Message(), indent+"  ")
		} else {
			_, _ = terminal.Fprintf(b, "%s%s: %s\n", indent, printable(k.String()), textScalar(value, m.Get(k)))
		}
	}
}

func textScalar(fd protoreflect.FieldDescriptor, v protoreflect.Value) string {
	switch fd.Kind() {
	case protoreflect.StringKind:
		return printable(v.String())
	case protoreflect.BytesKind:
		return base64.StdEncoding.EncodeToString(v.Bytes())
	case protoreflect.EnumKind:
		if ev := fd.Enum().Values().ByNumber(v.Enum()); ev != nil {
			return string(ev.Name())
		}
		return strconv.Itoa(int(v.Enum()))
	case protoreflect.MessageKind, protoreflect.GroupKind:
		text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(v.Message().Interface())
		if err != nil {
			return "?"
		}
		return string(compact(text))
	default:
		return v.String()
	}
}

// printable returns s unchanged if it is unambiguous and safe to print on a terminal. Otherwise it
// quotes s.
func printable(s string) string {
	if s == "" || s != strings.TrimSpace(s) || s[0] == '"' || s != terminal.Escape(s) {
		return strconv.Quote(s)
	}
	return s
}

// compact removes protojson's random whitespace and escapes characters that are unsafe on a
// terminal.
func compact(document []byte) []byte {
	var b bytes.Buffer
	if err := json.Compact(&b, document); err != nil {
		return terminal.JSON(document)
	}
	return terminal.JSON(b.Bytes())
}
