package importer

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/catalog"
)

// insertOnly adds the key field for a table that has no key.
func (m *Message) insertOnly(choices Choices) {
	t := m.Table
	if !slices.ContainsFunc(t.Columns, func(c catalog.Column) bool {
		return mappable(c) && c.Generated == "" && c.Sequence == "" && !t.among(choices.Without, c)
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

// mappable reports whether a field can hold the column's values.
func mappable(c catalog.Column) bool {
	_, err := pgtype.FormOf(c.Type, c.Labels)
	return kinds[c.Type] != "" || err == nil
}
