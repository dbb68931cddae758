package importer

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/catalog"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Message is the protobuf message derived from a table.
type Message struct {
	Table  Table
	Name   string
	Fields []Field
	// Options holds the options that enforce or accept the table's rules: check, unique, reference,
	// referenced_by and accept.
	Options *rkcyv1.ConcernOptions
	// InsertOnly is true if the table has no key. The key field then has no column.
	InsertOnly bool
	// VersionColumns is true if the table's owner has given it the platform's columns.
	VersionColumns bool
	// Notes describes the decisions that the importer made.
	Notes []string
	// Open lists the follow-up work that is left to the user.
	Open []string
	// Refused lists the reasons why the table cannot be imported.
	Refused []string

	names, indexes map[string]bool
}

// Field is a field of a message.
type Field struct {
	Name, Kind string
	Optional   bool
	Key        bool
	// Columns is set only if the field's columns differ from the default mapping.
	Columns []Described
}

// stored returns the columns in which the field is stored: f.Columns if it is set, and otherwise
// the column of the default mapping.
func (f Field) stored() []Described {
	if len(f.Columns) > 0 {
		return f.Columns
	}
	typ := pgtype.Text // the default for a key
	for t, kind := range kinds {
		if kind == f.Kind && t != pgtype.Smallint { // int32 has two entries, and smallint is not its default
			typ = t
		}
	}
	return []Described{{Name: f.Name, Type: typ}}
}

// Described describes a column whose mapping is not the default. It becomes an entry of the option
// (rkcy.v1.field).column.
type Described struct {
	Name, Type, Default, TimeZone string
	Labels                        []string
	NotNull                       bool
}

// Choices holds the user's decisions about an import.
type Choices struct {
	// Without lists the columns to omit, as table.column.
	Without []string
	// Accept names the rules that would otherwise prevent the import; see catalog.Rule. By listing
	// one, the user accepts that the platform does not enforce it.
	Accept []string
}

// check returns an error if an entry of Without matches nothing in tables. Ignoring a
// misspelled entry would let the platform overwrite data that another program owns.
func (c Choices) check(tables []Table) error {
	isColumn := func(name string) bool {
		return slices.ContainsFunc(tables, func(t Table) bool {
			return slices.ContainsFunc(t.Columns, func(c catalog.Column) bool { return t.among([]string{name}, c) })
		})
	}
	for _, name := range c.Without {
		if !isColumn(name) {
			return refuse("--without %s names no column of an imported table; use TABLE.COLUMN", name)
		}
	}
	return nil
}

// Decide derives one message from each table. A table that cannot be imported yields a message with
// a non-empty Refused list.
func Decide(tables []Table, choices Choices) []Message {
	indexes, names := map[string]bool{}, messageNames(tables)
	for _, name := range names { // unique values are Concerns too
		unused(name, indexes, "")
	}
	out := make([]Message, len(tables))
	for i, t := range tables {
		m := &out[i]
		m.Table, m.names, m.indexes = t, map[string]bool{}, indexes
		m.Name = names[i]
		m.decide(choices)
	}
	applyRules(out, choices)
	return out
}

func (m *Message) note(format string, args ...any) {
	m.Notes = append(m.Notes, fmt.Sprintf(format, args...))
}
func (m *Message) open(format string, args ...any) {
	m.Open = append(m.Open, fmt.Sprintf(format, args...))
}
func (m *Message) refuse(format string, args ...any) {
	m.Refused = append(m.Refused, fmt.Sprintf(format, args...))
}

func (m *Message) decide(choices Choices) {
	t := m.Table
	if !t.IsTable() {
		return // applyRules gives the reason
	}
	left := func(c catalog.Column) bool {
		// Only PostgreSQL can draw a number for a new row, unless the user has agreed to do so.
		numbered := c.Sequence != "" && (c.Identity == "a" || !slices.Contains(choices.Accept, c.Name))
		return c.Generated != "" || numbered || t.among(choices.Without, c)
	}
	key := m.key()
	if key == nil {
		m.insertOnly(choices)
	} else {
		m.keyField(key)
	}
	if len(m.Refused) > 0 {
		return
	}
	var absent, unfilled []string
	m.VersionColumns = key != nil && hasVersionColumns(t, key)
	for _, c := range t.Columns {
		if slices.Contains(key, c.Name) || m.VersionColumns && versionTypes[c.Name] != "" {
			continue
		}
		required := c.NotNull && c.Default == "" && c.Identity == "" // an INSERT without the column would fail
		if left(c) {
			absent = append(absent, c.Name)
			if required {
				m.refuse("column %s cannot be left out: it is NOT NULL without a default; give it a default", c.Name)
			}
			continue
		}
		if why := m.field(c, &unfilled); why != "" {
			if required {
				m.refuse("column %s: %s, and it is NOT NULL without a default, so it cannot be left out; "+
					"give it a default or another type", c.Name, why)
				continue
			}
			m.open("column %s is left out: %s; the platform neither reads nor changes it", c.Name, why)
		}
	}
	if len(absent) > 0 {
		m.note("omitted columns, which the platform neither reads nor changes: %s", strings.Join(absent, ", "))
	}
	if len(unfilled) > 0 {
		m.open("the platform does not apply the database defaults of these columns: %s; set them in ValidateCreate",
			strings.Join(unfilled, ", "))
	}
}

// versionTypes has the types of the platform's columns.
var versionTypes = map[string]string{rkcyimpl.VersionColumn: pgtype.Bigint, rkcyimpl.TimeColumn: pgtype.TimestampTZ}

// hasVersionColumns reports whether a table has the platform's columns, as "db draft" would add them.
func hasVersionColumns(t Table, key []string) bool {
	found := 0
	for _, c := range t.Columns {
		if c.Type == versionTypes[c.Name] && !c.NotNull && c.Generated == "" && c.Default == "" && !slices.Contains(key, c.Name) {
			found++
		}
	}
	return found == len(versionTypes)
}

// key returns the key columns, or nil if the table has no usable unique index.
func (m *Message) key() []string {
	for _, u := range m.Table.Indexes { // the primary key is listed first
		if !m.Table.Identifies(u) {
			continue
		}
		if !u.Primary {
			m.note("it has no usable primary key; %s is the key, by the unique index %s", strings.Join(u.Columns, ", "), u.Name)
		}
		return u.Columns
	}
	return nil
}

// among reports whether list names a column of the table, as TABLE.COLUMN or SCHEMA.TABLE.COLUMN.
func (t Table) among(list []string, c catalog.Column) bool {
	name := t.Name + "." + c.Name
	return slices.Contains(list, name) || slices.Contains(list, t.Schema+"."+name)
}

func (m *Message) keyField(key []string) {
	f := Field{Kind: "string", Key: true}
	for _, name := range key {
		c := m.Table.Column(name)
		f.Columns = append(f.Columns, Described{Name: name, Type: c.Type, Labels: c.Labels})
		if c.Sequence != "" {
			m.note("take %s of a new instance from postgres.OpenSequence(dsn, %q)", name, c.Sequence)
		}
	}
	if len(key) == 1 {
		f.Name = m.fieldName(key[0])
	} else {
		f.Name = "id"
		if slices.ContainsFunc(m.Table.Columns, func(c catalog.Column) bool {
			return snake(c.Name) == "id" && !slices.Contains(key, c.Name)
		}) {
			f.Name = "key"
		}
		f.Name = unused(f.Name, m.names, "_")
		m.note("its key is %s, with / between the values (%sKey); a row whose key changes becomes a different instance",
			strings.Join(key, ", "), codegen.GoName(m.Name))
	}
	// The default mapping needs no option. The generator accepts the reserved prefix only in a column that has one.
	isDefault := len(key) == 1 && f.Name == key[0] && f.Columns[0].Type == pgtype.Text
	if isDefault && !strings.HasPrefix(f.Name, "rkcy_") {
		f.Columns = nil
	}
	m.Fields = append(m.Fields, f)
}

func (m *Message) fieldName(name string) string { return unused(snake(name), m.names, "_") }

// kinds maps a column type to the protobuf type of its field. It covers the column types of the
// default mapping, plus smallint.
var kinds = map[string]string{
	pgtype.Boolean: "bool", pgtype.Smallint: "int32", pgtype.Integer: "int32", pgtype.Bigint: "int64",
	pgtype.Real: "float", pgtype.Double: "double", pgtype.Bytea: "bytes", pgtype.Text: "string",
}

// field adds a field for column c, or returns the reason why the column cannot be mapped. If the
// platform cannot reproduce the column's default value, the column's name is appended to *unfilled.
func (m *Message) field(c catalog.Column, unfilled *[]string) (why string) {
	if strings.HasPrefix(c.Name, "rkcy_") {
		return "the prefix rkcy_ is reserved for the platform"
	}
	d := Described{Name: c.Name, Type: c.Type, Labels: c.Labels}
	f := Field{Kind: kinds[c.Type], Optional: !c.NotNull}
	constant, known := constantOf(c.Default)
	// reproduced is true if a field that is not set stores what the column's default would.
	var reproduced bool
	if f.Kind != "" {
		// Such a field stores its zero value, or NULL if it is optional.
		reproduced = known && c.NotNull && slices.Contains([]string{"", "0", "false", `\x`}, constant)
	} else {
		form, err := pgtype.FormOf(c.Type, c.Labels)
		if err != nil {
			return fmt.Sprintf("type %s is not supported", c.Type)
		}
		f.Kind = "string"
		reproduced = known && constant == ""
		switch {
		case strings.HasPrefix(c.Type, "timestamp") && !slices.Contains(m.Table.Infinite, c.Name):
			f.Kind, f.Optional, d.NotNull = "google.protobuf.Timestamp", false, c.NotNull
			if zone, ok := zoneOfNow(c, m.Table.TimeZone); ok && c.NotNull {
				d.Default, d.TimeZone, reproduced = "now", zone, true
				if zone != "" {
					m.note("column %s defaults to the local time in %s; if your programs use another time zone, edit its time_zone",
						c.Name, zone)
				}
			}
		case known && constant != "" && c.NotNull && !strings.HasPrefix(c.Type, "character"):
			// The option's default replaces an empty string, which in a character column is a value of its own.
			d.Default, err = form(constant)
			reproduced = err == nil
		}
	}
	if c.Default != "" && !reproduced {
		*unfilled = append(*unfilled, c.Name)
	}
	f.Name = m.fieldName(c.Name)
	if f.Name != c.Name || kinds[c.Type] == "" || c.Type == pgtype.Smallint {
		f.Columns = []Described{d}
	}
	m.Fields = append(m.Fields, f)
	return ""
}

var constants = regexp.MustCompile(`^\(?(?:'((?:[^']|'')*)'|(-?[0-9.]+|true|false))\)?(?:::[^()]+(?:\([0-9,]+\))?(?:\[\])?)?$`)

// constantOf returns the value of a constant default expression. A missing or NULL default yields
// "". known is false if the expression is not a constant.
func constantOf(expr string) (value string, known bool) {
	if expr == "" || strings.HasPrefix(expr, "NULL") {
		return "", true
	}
	parts := constants.FindStringSubmatch(expr)
	if parts == nil {
		return "", false
	}
	return strings.ReplaceAll(parts[1], "''", "'") + parts[2], true
}

// currentTime matches a default that is the current time. The submatches hold the zone to which it is converted, if any.
var currentTime = func() *regexp.Regexp {
	const now = `(?:(?:now|(?:clock|statement|transaction)_timestamp)\(\)|(?:current_|local)timestamp(?:\(\d\))?)`
	return regexp.MustCompile(`(?i)^(?:` + now + `|timezone\('([^']+)'::text, ` + now + `\)|\(` + now + ` at time zone '([^']+)'::text\))$`)
}()

// zoneOfNow returns the time_zone option with which the default "now" stores the same time as the default of a timestamp
// column, in a session with the given time zone. ok is false if there is no such option.
func zoneOfNow(c catalog.Column, session string) (zone string, ok bool) {
	parts := currentTime.FindStringSubmatch(c.Default)
	if parts == nil {
		return "", false
	}
	normal := func(zone string) string {
		if slices.Contains([]string{"utc", "etc/utc", "gmt", "etc/gmt"}, strings.ToLower(zone)) {
			return ""
		}
		return zone
	}
	converted := parts[1] + parts[2]
	// LOCALTIMESTAMP has no zone, so PostgreSQL converts it in the opposite direction.
	if converted != "" && strings.Contains(strings.ToLower(c.Default), "localtimestamp") {
		return "", false
	}
	zone = normal(cmp.Or(converted, session))
	if !strings.HasSuffix(c.Type, "without time zone") { // PostgreSQL takes a converted time for the session's local time
		return "", zone == normal(session)
	}
	// PostgreSQL also accepts abbreviations, such as CET, which there stand for a fixed offset.
	_, err := time.LoadLocation(zone)
	return zone, err == nil && (zone == "" || strings.Contains(zone, "/"))
}

// Report returns a human-readable summary of the import.
func Report(messages []Message) string {
	var b strings.Builder
	for _, m := range messages {
		fmt.Fprintf(&b, "%s becomes %s, with %d fields\n", m.Table.Name, m.Name, len(m.Fields))
		for _, n := range m.Notes {
			fmt.Fprintf(&b, "  %s\n", n)
		}
		for _, o := range m.Open {
			fmt.Fprintf(&b, "  to decide: %s\n", o)
		}
	}
	return b.String()
}
