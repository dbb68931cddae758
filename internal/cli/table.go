package cli

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// column is a table column. Each cell shows the values of the column's fields, omitting those that
// are not set.
type column struct {
	heading string
	fields  []string
}

// columns parses a table layout such as "HEADING: field field, HEADING: field". A field written as
// "a|b" shows field a if it is set, and field b otherwise. A field written as "a?" is hidden if it
// is 0.
func columns(text string) (out []column) {
	for part := range strings.SplitSeq(text, ", ") {
		heading, fields, _ := strings.Cut(part, ": ")
		out = append(out, column{heading, strings.Fields(fields)})
	}
	return out
}

// writeTable prints the first repeated message field of m as a table. If that field has no
// elements, it prints the text in the empty parameter instead.
func writeTable(w io.Writer, m proto.Message, table []column, empty string) {
	list := listOf(m.ProtoReflect())
	if list == nil || list.Len() == 0 {
		_, _ = terminal.Fprintf(w, "%s\n", empty)
		return
	}
	rows := make([]protoreflect.Message, list.Len())
	for i := range rows {
		rows[i] = list.Get(i).Message()
	}
	writeRows(w, table, rows)
}

func writeRows(w io.Writer, table []column, rows []protoreflect.Message) {
	for i, c := range table {
		_, _ = terminal.Fprintf(w, "%s"+end(i, table), c.heading)
	}
	for _, row := range rows {
		for i, c := range table {
			var words []string
			for _, name := range c.fields {
				if text := fieldText(row, name); text != "" {
					words = append(words, text)
				}
			}
			text := strings.Join(words, ": ")
			if i < len(table)-1 {
				text = cmp.Or(text, "-") // keep the column count fixed for scripts
			}
			_, _ = terminal.Fprintf(w, "%s"+end(i, table), text)
		}
	}
}

func end(i int, table []column) string {
	if i == len(table)-1 {
		return "\n"
	}
	return "\t"
}

func listOf(m protoreflect.Message) protoreflect.List {
	for i := range m.Descriptor().Fields().Len() {
		if fd := m.Descriptor().Fields().Get(i); fd.IsList() && fd.Message() != nil {
			return m.Get(fd).List()
		}
	}
	return nil
}

// messages converts a slice of messages to table rows.
func messages[M proto.Message](list []M) []protoreflect.Message {
	out := make([]protoreflect.Message, len(list))
	for i, m := range list {
		out[i] = m.ProtoReflect()
	}
	return out
}

// fieldText formats the field at a dotted path for display. It returns "" for an unset string,
// message or timestamp.
func fieldText(m protoreflect.Message, path string) string {
	if one, other, either := strings.Cut(path, "|"); either {
		return cmp.Or(fieldText(m, one), fieldText(m, other))
	}
	if path, optional := strings.CutSuffix(path, "?"); optional {
		text := fieldText(m, path)
		if text == "0" {
			return ""
		}
		return text
	}
	name, rest, deeper := strings.Cut(path, ".")
	fd := m.Descriptor().Fields().ByName(protoreflect.Name(name))
	switch v := m.Get(fd); {
	case deeper:
		return fieldText(v.Message(), rest)
	case fd.IsList():
		words := make([]string, v.List().Len())
		for i := range words {
			words[i] = v.List().Get(i).String()
		}
		if text := strings.Join(words, ","); !strings.Contains(text, " ") {
			return text
		}
		return strings.Join(words, "; ")
	case !m.Has(fd) && (fd.Kind() == protoreflect.StringKind || fd.Message() != nil || strings.HasSuffix(name, "_ms")):
		return ""
	case strings.HasSuffix(name, "_ms"):
		return formatTime(v.Int())
	case fd.Kind() == protoreflect.EnumKind:
		return enumText(fd, v.Enum())
	case fd.Message() != nil && fd.Message().FullName() == "google.protobuf.Value":
		value, _ := v.Message().Interface().(*structpb.Value)
		return jsonText(value.AsInterface())
	case fd.Message() != nil && fd.Message().FullName() == "rkcy.v1.Error":
		return fieldText(v.Message(), "message")
	case fd.Message() != nil && fd.Message().FullName() == "rkcy.admin.v1.Scope":
		scope, _ := v.Message().Interface().(*adminv1.Scope)
		return scopeText(scope)
	default:
		return firstLine(v.String())
	}
}

// enumText returns an enum value's name in lower case, without the enum's prefix.
func enumText(fd protoreflect.FieldDescriptor, n protoreflect.EnumNumber) string {
	v := fd.Enum().Values().ByNumber(n)
	if v == nil {
		return fmt.Sprint(n)
	}
	if n == 0 {
		return ""
	}
	prefix := strings.ToUpper(string(fd.Enum().Name())) + "_"
	return strings.ToLower(strings.TrimPrefix(string(v.Name()), prefix))
}

// formatTime formats a Unix time in ms as RFC 3339.
func formatTime(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339) }

// formatTimeMillis is like formatTime, but includes milliseconds.
func formatTimeMillis(ms int64) string {
	return time.UnixMilli(ms).UTC().Format("2006-01-02T15:04:05.000Z")
}

// age formats the time that has elapsed since a Unix time in ms, rounded to seconds.
func age(ms int64) string { return max(time.Since(time.UnixMilli(ms)), 0).Round(time.Second).String() }

// jsonText formats v as one line of JSON, escaped for a terminal.
func jsonText(v any) string {
	raw, err := json.Marshal(v)
	if err != nil {
		return fmt.Sprintf("%v", v)
	}
	return string(terminal.JSON(raw))
}

// indentedJSON formats v as indented JSON, escaped for a terminal.
func indentedJSON(v *structpb.Value, indent string) string {
	raw, err := json.MarshalIndent(v.AsInterface(), indent, "  ")
	if err != nil {
		return indent + err.Error()
	}
	return indent + string(terminal.JSON(raw))
}

// fold wraps lines that are longer than width, between words if possible, and indents the
// continuations. A width of 0 disables wrapping.
func fold(text string, width int) string {
	const indent = "    "
	if width <= 2*len(indent) {
		return text
	}
	var out strings.Builder
	for line := range strings.Lines(text) {
		rest := []rune(strings.TrimSuffix(line, "\n"))
		for len(rest) > width {
			at := width
			for at > width/2 && rest[at] != ' ' {
				at--
			}
			if rest[at] != ' ' {
				at = width
			}
			out.WriteString(string(rest[:at]) + "\n")
			rest = []rune(indent + strings.TrimLeft(string(rest[at:]), " "))
		}
		out.WriteString(string(rest) + "\n")
	}
	return out.String()
}

func firstLine(s string) string {
	line, _, _ := strings.Cut(s, "\n")
	return line
}

// formatCount formats a count that may be approximate.
func formatCount(n int64, exact bool) string {
	if exact {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("about %d", n)
}

func plural(n int, of string) string {
	if n == 1 {
		return "1 " + of
	}
	return fmt.Sprintf("%d %ss", n, of)
}

// scopeText describes the scope of a pause.
func scopeText(s *adminv1.Scope) string {
	switch {
	case s.GetTarget() != "":
		return "target " + s.GetTarget()
	case s.GetSchedule() != "":
		return "schedule " + s.GetSchedule()
	case s.GetSource() != "":
		return "source " + s.GetSource()
	case s.Partition != nil:
		return fmt.Sprintf("partition %d of Concern %s", s.GetPartition(), s.GetConcern())
	}
	return "Concern " + s.GetConcern()
}
