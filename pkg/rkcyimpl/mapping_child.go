package rkcyimpl

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// ChildTable describes how a part of each instance is stored as rows of another table. The table
// has none of the platform's columns. Its rows are written in the same transaction, and read in the
// same snapshot, as the instance's own row.
type ChildTable struct {
	// Table is the name of the table, unquoted.
	Table string
	// Columns lists the table's columns. Exactly one has Key set, and holds the key of the
	// instance.
	Columns []Column
	// RowKey names the column that distinguishes the rows of one instance. Its type must be
	// integer, bigint or text, of at most 512 bytes. Together with the key column, it forms the primary
	// key. If RowKey is empty, an instance has at most one row.
	RowKey string
	// Encode returns the rows of an instance in any order, with values as in Mapping.Encode. It
	// must be safe for concurrent use.
	Encode func(instance proto.Message) ([][]any, error)
	// Decode adds rows to an instance that Mapping.Decode returned. It receives at least one row,
	// sorted by RowKey; text is sorted bytewise. It must be safe for concurrent use.
	Decode func(instance proto.Message, rows [][]any) error
}

// KeyIndex returns the index of the key column in Columns, or -1 if there is none.
func (c ChildTable) KeyIndex() int {
	return slices.IndexFunc(c.Columns, func(col Column) bool { return col.Key })
}

// RowKeyIndex returns the index of the RowKey column in Columns, or -1 if there is none.
func (c ChildTable) RowKeyIndex() int {
	if c.RowKey == "" {
		return -1
	}
	return slices.IndexFunc(c.Columns, func(col Column) bool { return col.Name == c.RowKey })
}

// check returns the problems with the child table.
func (c ChildTable) check() (errs []error) {
	if c.Encode == nil || c.Decode == nil {
		errs = append(errs, errors.New("the fields Encode and Decode are required"))
	}
	if !validIdentifier.MatchString(c.Table) {
		errs = append(errs, errors.New("the name must have 1 to 63 characters, and no NUL"))
	}
	errs = append(errs, checkColumns(c.Columns, map[string]bool{})...)
	keys := 0
	for _, col := range c.Columns {
		if col.Key {
			keys++
		}
		if col.Text {
			errs = append(errs, fmt.Errorf("column %q sets Text, which child tables do not support", col.Name))
		}
	}
	if keys > 1 {
		errs = append(errs, fmt.Errorf("a child table must have one key column, but this one has %d key columns", keys))
	}
	if c.RowKey == "" {
		return errs
	}
	switch i := c.RowKeyIndex(); {
	case i < 0:
		errs = append(errs, fmt.Errorf("the row key %q is not a column", c.RowKey))
	case c.Columns[i].Key || !slices.Contains([]string{"integer", "bigint", "text"}, c.Columns[i].Type):
		errs = append(errs,
			fmt.Errorf("the row key %q must differ from the key column and have the type integer, bigint or text", c.RowKey))
	}
	return errs
}

// Rows holds the rows that store one instance.
type Rows struct {
	// Values is the row in Mapping.Table.
	Values []any
	// Children holds the rows of each child table, sorted by row key.
	Children [][][]any
}

// Rows encodes an instance. It returns an error if the rows do not fit the columns or do not have
// the given key.
func (m Mapping) Rows(key string, instance proto.Message) (rows Rows, err error) {
	rows.Values, err = m.Encode(instance)
	if err != nil {
		return Rows{}, err
	}
	if len(rows.Values) != len(m.Columns) {
		return Rows{}, fmt.Errorf("the mapping returned %d values for %d columns", len(rows.Values), len(m.Columns))
	}
	if has := m.KeyOf(rows.Values); has != key {
		return Rows{}, fmt.Errorf("the instance has the key %q, which differs from the key that it is stored under", has)
	}
	for _, c := range m.Children {
		children, err := c.rows(key, instance)
		if err != nil {
			return Rows{}, fmt.Errorf("table %s: %w", c.Table, err)
		}
		rows.Children = append(rows.Children, children)
	}
	return rows, nil
}

// Check returns an error with errcode.InvalidArgument if the table cannot hold the rows of an instance: Encode fails, or
// a row key is missing, repeated or too long.
func (c ChildTable) Check(key string, instance proto.Message) error {
	rows, err := c.rows(key, instance)
	if err != nil {
		return txn.Errorf(errcode.InvalidArgument, "table %s: %w", c.Table, err)
	}
	at := c.RowKeyIndex()
	if at < 0 {
		return nil
	}
	for _, row := range rows {
		if text, _ := row[at].(string); len(text) > txnlimit.MaxKeyBytes {
			return txn.Errorf(errcode.InvalidArgument, "table %s: the row key %s has %d bytes; at most %d are allowed",
				c.Table, c.RowKey, len(text), txnlimit.MaxKeyBytes).With(errdetail.LimitBytes, strconv.Itoa(txnlimit.MaxKeyBytes))
		}
	}
	return nil
}

func (c ChildTable) rows(key string, instance proto.Message) ([][]any, error) {
	rows, err := c.Encode(instance)
	if err != nil {
		return nil, err
	}
	if len(rows) == 0 {
		return rows, nil
	}
	keyAt, rowKeyAt := c.KeyIndex(), c.RowKeyIndex()
	for i, r := range rows {
		if len(r) != len(c.Columns) {
			return nil, fmt.Errorf("the mapping returned %d values for %d columns", len(r), len(c.Columns))
		}
		if r[keyAt] != key {
			return nil, fmt.Errorf("row number %d has the key %q, which is not the key of its instance", i+1, r[keyAt])
		}
		if rowKeyAt >= 0 && r[rowKeyAt] == nil {
			return nil, fmt.Errorf("row number %d has no value for the row key %s", i+1, c.RowKey)
		}
	}
	if rowKeyAt < 0 {
		if len(rows) > 1 {
			return nil, fmt.Errorf(
				"the mapping returned %d rows where one is allowed; set RowKey to store several rows per instance", len(rows))
		}
		return rows, nil
	}
	rows = slices.Clone(rows)
	slices.SortStableFunc(rows, func(a, b []any) int { return compareRowKeys(a[rowKeyAt], b[rowKeyAt]) })
	for i := 1; i < len(rows); i++ {
		if compareRowKeys(rows[i-1][rowKeyAt], rows[i][rowKeyAt]) == 0 {
			return nil, fmt.Errorf("two rows have the %s %v, but row keys must be unique", c.RowKey, rows[i][rowKeyAt])
		}
	}
	return rows, nil
}

func compareRowKeys(a, b any) int {
	if x, ok := a.(string); ok {
		y, _ := b.(string)
		return cmp.Compare(x, y)
	}
	return cmp.Compare(asInt64(a), asInt64(b))
}

func asInt64(v any) int64 {
	switch n := v.(type) {
	case int32:
		return int64(n)
	case int64:
		return n
	}
	return 0 // the target rejects the row later
}

// Instance is the inverse of Rows.
func (m Mapping) Instance(rows Rows) (proto.Message, error) {
	instance, err := m.Decode(rows.Values)
	if err != nil {
		return nil, err
	}
	for i, children := range rows.Children {
		if len(children) == 0 {
			continue
		}
		if err := m.Children[i].Decode(instance, children); err != nil {
			return nil, fmt.Errorf("table %s: %w", m.Children[i].Table, err)
		}
	}
	return instance, nil
}
