package importer

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/storage/catalog"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgtype"
)

// insertOnly adds the key field for a table that has no key.
func (m *Message) insertOnly(choices Choices) {
	t := m.Table
	if t.among(choices.ReadOnly, "") || slices.ContainsFunc(t.Columns, func(c catalog.Column) bool {
		return t.among(choices.ReadOnly, "."+c.Name)
	}) {
		m.refuse("it has neither a primary key nor a unique index on columns that are all NOT NULL, " +
			"so its rows cannot be read; add one, or omit --read-only")
		return
	}
	if !slices.ContainsFunc(t.Columns, func(c catalog.Column) bool {
		return mappable(c) && c.Generated == "" && c.Sequence == "" && !t.among(choices.Without, "."+c.Name)
	}) {
		m.refuse("it has neither a key nor a column that the platform can write; add a primary key")
		return
	}
	columns := map[string]bool{}
	for _, c := range t.Columns {
		unused(snake(c.Name), columns, "_")
	}
	name := "id"
	if columns[name] {
		name = unused("row_key", columns, "_")
	}
	m.InsertOnly, m.Fields = true, []Field{{Name: unused(name, m.names, "_"), Kind: "string", Key: true}}
	m.note("it has no key, so it is insert-only: each create appends a row, and the field %s is not stored", name)
}

// inserts reports whether the platform may insert rows, which it does unless all mapped columns outside the key are
// read-only. left reports whether a column is omitted.
func (m *Message) inserts(key []string, left func(catalog.Column) bool, choices Choices) bool {
	mapped := slices.DeleteFunc(slices.Clone(m.Table.Columns), func(c catalog.Column) bool {
		return slices.Contains(key, c.Name) || left(c) || !mappable(c)
	})
	return len(mapped) == 0 || slices.ContainsFunc(mapped, func(c catalog.Column) bool {
		return !m.Table.among(choices.ReadOnly, "") && !m.Table.among(choices.ReadOnly, "."+c.Name)
	})
}

// mappable reports whether a field can hold the column's values.
func mappable(c catalog.Column) bool {
	_, err := pgtype.FormOf(c.Type, c.Labels)
	return kinds[c.Type] != "" || err == nil
}

// ReadOnly reports whether the platform only reads the table.
func (m Message) ReadOnly() bool { return m.readOnly }
