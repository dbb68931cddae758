package importer

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/storage/catalog"
)

// Proto returns the text of a .proto file that declares messages.
func Proto(messages []Message, protoPackage, goPackage string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "syntax = \"proto3\";\n\n// Concerns for existing tables. Created by rkcy import; "+
		"you may edit this file.\npackage %s;\n\n", protoPackage)
	if slices.ContainsFunc(messages, func(m Message) bool {
		return slices.ContainsFunc(m.Fields, func(f Field) bool { return strings.HasPrefix(f.Kind, "google.") })
	}) {
		b.WriteString("import \"google/protobuf/timestamp.proto\";\n")
	}
	fmt.Fprintf(&b, "import \"rkcy/v1/options.proto\";\n\noption go_package = %s;\n", strconv.Quote(goPackage))
	for _, m := range messages {
		m.write(&b)
	}
	return b.String()
}

func (m Message) write(b *strings.Builder) {
	options := []string{"table: " + strconv.Quote(m.Table.Name)}
	if !m.Table.Found {
		options = append(options, "schema: "+strconv.Quote(m.Table.Schema))
	}
	options = append(options, "existing: true")
	if m.VersionColumns {
		options = append(options, "version_columns: true")
	}
	if m.InsertOnly {
		options = append(options, "insert_only: true")
	}
	for _, c := range m.Options.GetCheck() {
		options = append(options, catalog.CheckOption(c))
	}
	for _, u := range m.Options.GetUnique() {
		options = append(options, catalog.UniqueOption(u))
	}
	for _, r := range m.Options.GetForeignKey() {
		options = append(options, catalog.ForeignKeyOption(r))
	}
	for _, l := range m.Options.GetSizeLimit() {
		options = append(options, catalog.SizeLimitOption(l))
	}
	if names := m.Options.GetReferencedBy(); len(names) > 0 {
		options = append(options, "referenced_by: "+catalog.List(names))
	}
	if names := m.Options.GetAccept(); len(names) > 0 {
		options = append(options, "accept: "+catalog.List(names))
	}
	list := "{" + strings.Join(options, ", ") + "}"
	if len(list) > 100 {
		list = "{\n    " + strings.Join(options, "\n    ") + "\n  }"
	}
	fmt.Fprintf(b, "\n// %s is a row of table %s.\nmessage %s {\n  option (rkcy.v1.concern) = %s;\n\n", m.Name, m.Table.Name, m.Name, list)
	for i, f := range m.Fields {
		kind := f.Kind
		if f.Optional {
			kind = "optional " + kind
		}
		fmt.Fprintf(b, "  %s %s = %d%s;\n", kind, f.Name, i+1, f.options())
	}
	b.WriteString("}\n")
}

func (f Field) options() string {
	columns := make([]string, len(f.Columns))
	for i, c := range f.Columns {
		columns[i] = c.text(f.Name)
	}
	switch {
	case f.Key && len(columns) == 0:
		return " [(rkcy.v1.field).key = true]"
	case f.Key && len(columns) > 1:
		return fmt.Sprintf(" [(rkcy.v1.field) = {key: true, column: [%s]}]", strings.Join(columns, ", "))
	case f.Key:
		return fmt.Sprintf(" [(rkcy.v1.field) = {key: true, column: %s}]", columns[0])
	case len(columns) > 0:
		return fmt.Sprintf(" [(rkcy.v1.field).column = %s]", columns[0])
	}
	return ""
}

func (d Described) text(field string) string {
	var parts []string
	if d.Name != field {
		parts = append(parts, "name: "+strconv.Quote(d.Name))
	}
	parts = append(parts, "type: "+strconv.Quote(d.Type))
	if len(d.Labels) > 0 {
		parts = append(parts, "labels: "+catalog.List(d.Labels))
	}
	if d.NotNull {
		parts = append(parts, "not_null: true")
	}
	if d.Default != "" {
		parts = append(parts, "default: "+strconv.Quote(d.Default))
	}
	if d.TimeZone != "" {
		parts = append(parts, "time_zone: "+strconv.Quote(d.TimeZone))
	}
	return "{" + strings.Join(parts, ", ") + "}"
}
