package pgtable

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// A row's stamp changes whenever a value in it may have changed. It consists of the transaction that has written the row,
// and of a hash of the table's columns, because a migration can exchange those without writing any row.
const (
	// layoutStamp is formatted with the number of the parameter that names the table. It is NULL if the table has a trigger
	// of the application, which may store other values than it was given, or if the role may not read xmin.
	layoutStamp = `(SELECT hashtextextended(string_agg(concat_ws(' ', attrelid, attnum, attname, atttypid), ' ' ORDER BY attnum), 0)::text
FROM pg_attribute WHERE attrelid = to_regclass($%[1]d) AND attnum > 0 AND has_table_privilege(to_regclass($%[1]d), 'SELECT')
AND NOT EXISTS (SELECT FROM pg_trigger WHERE NOT tgisinternal AND NOT starts_with(tgname, 'rkcy_')
    AND tgrelid = ANY (ARRAY(SELECT to_regclass($%[1]d)::oid UNION SELECT relid FROM pg_partition_tree(to_regclass($%[1]d))))))`
	selectStamp = `SELECT coalesce(pg_current_xact_id()::xid::text || ' ' || ` + layoutStamp + `, '')`
)

// Partial describes how to update a table's rows while some of their columns keep their values. PostgreSQL then reuses
// the large values that it stores outside of the row, instead of parsing, compressing and logging them again.
type Partial struct {
	// Columns has the index of the column of each field that can be kept.
	Columns map[protowire.Number]int
	// SelectStamp takes the table's name. It returns the stamp of the rows that the transaction has written outside of
	// savepoints, or "" if the table's rows must always be written whole.
	SelectStamp string
	// UpdateRows takes the parameters of Table.InsertRows, two more arrays, and the table's name. The first array has a byte
	// for each column of a row, which is 1 if that is kept. The second has the stamp without which the row is skipped.
	UpdateRows string
}

// newPartial returns nil if no column of the table can be kept.
func newPartial(t *Table) *Partial {
	p := &Partial{Columns: keepableColumns(t), SelectStamp: fmt.Sprintf(selectStamp, 1)}
	if len(p.Columns) == 0 {
		return nil
	}
	keepable := map[int]bool{}
	for _, i := range p.Columns {
		keepable[i] = true
	}
	// One statement serves all combinations of columns, which could otherwise flood the cache of prepared statements.
	var set, same []string
	for i, c := range written(t.Mapping) {
		name := Quote(c.Name)
		switch value := WriteAs(c, "u."+name); {
		case c.Key:
			same = append(same, "p."+name+" = "+value)
		case keepable[i]:
			set = append(set, fmt.Sprintf("%[1]s = CASE get_byte(u.rkcy_kept, %[2]d) WHEN 1 THEN p.%[1]s ELSE %[3]s END", name, i, value))
		default:
			set = append(set, name+" = "+value)
		}
	}
	input := append(written(t.Mapping), rkcyimpl.Column{Name: "rkcy_kept", Type: pgtype.Bytea},
		rkcyimpl.Column{Name: "rkcy_stamp", Type: pgtype.Text})
	same = append(same, "u.rkcy_stamp = p.xmin::text || ' ' || "+fmt.Sprintf(layoutStamp, len(input)+1))
	p.UpdateRows = fmt.Sprintf("UPDATE %s AS p SET %s FROM %s WHERE %s",
		NameOf(t.Mapping), strings.Join(set, ", "), inputOf(input).from, strings.Join(same, " AND "))
	return p
}

// keepableColumns returns the columns that can be large, and whose value follows from the bytes of one field alone.
func keepableColumns(t *Table) map[protowire.Number]int {
	own := t.Mapping
	if t.Extension != nil { // the fields that only other releases define are always written
		own = t.Extension.own
	}
	model := ModelOf(own)
	// A change of an index's page always changes its only column.
	if own.InsertOnly || own.Index != nil || !model.isGenerated() {
		return nil
	}
	keepable := map[protowire.Number]int{}
	for i := range model.Desc.Fields().Len() {
		fd := model.Desc.Fields().Get(i)
		columns := model.columnsOf(fd)
		// Another member of its oneof can clear a field whose bytes are still there.
		inOneof := fd.ContainingOneof() != nil && !fd.ContainingOneof().IsSynthetic()
		if len(columns) != 1 || columns[0].Key || inOneof || fd.Cardinality() == protoreflect.Required {
			continue
		}
		if as := TransferOf(columns[0]); as == AsText || as == asBytea {
			keepable[fd.Number()] = slices.Index(own.Columns, columns[0])
		}
	}
	return keepable
}
