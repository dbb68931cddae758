package rkcyimpl

import (
	"errors"
	"fmt"
	"regexp"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Mapping describes how the instances of a Concern are stored as rows of a table. The generator
// writes one for each Concern.
type Mapping struct {
	// Concern is the name of the Concern.
	Concern string
	// Table is the name of the table, unquoted.
	Table string
	// Schema is the table's schema. If it is empty, the database's search path applies.
	Schema string
	// Existing is true for a table that predates the platform. Such a table lacks the platform's
	// columns, whose values are kept in the table rkcy_instance instead.
	Existing bool
	// VersionColumns is true for an existing table that has gained the platform's columns. They are NULL in a row that
	// the platform has not written since, whose version is therefore still in rkcy_instance.
	VersionColumns bool
	// InsertOnly is true for an existing table without a key. Each created instance is appended as a row,
	// and cannot be read, changed or deleted. Columns must list a key column, which the table does not have.
	InsertOnly bool
	// Columns lists the table's columns, except for VersionColumn and TimeColumn.
	Columns []Column
	// Indexes lists the indexes that the table needs in addition to those of Column.Index. Each
	// entry is an SQL column list, such as "email, id DESC".
	Indexes []string
	// New returns an empty instance.
	New func() proto.Message
	// Encode appends one value per column of an encoded instance to row. It must be safe for concurrent use.
	Encode func(row *Row, instance []byte) error
	// Decode is the inverse of Encode, followed by Row.Any. It must be safe for concurrent use.
	Decode func([]any) (proto.Message, error)
	// Index is set only by the platform, in the mappings of its index tables.
	Index *IndexSource
}

// Column is one column of a table.
type Column struct {
	// Name is the name of the column, unquoted.
	Name string
	// Type is the PostgreSQL type: text, boolean, smallint, integer, bigint, real, double
	// precision, bytea or jsonb. If Text is set, it can be any type.
	Type string
	// Text is true if Encode and Decode exchange the column's values as strings in PostgreSQL's
	// text format.
	Text bool
	// Key is true if the column is part of the primary key. A key column must have the type text,
	// or set Text. The values of several key columns are joined with txn.JoinKey.
	Key bool
	// Index requests an index for lookups by equality.
	Index bool
	// NotNull is true if Encode never returns NULL for the column. Key implies it.
	NotNull bool
}

// The columns that the platform adds to a table.
const (
	// VersionColumn (bigint) holds the instance's version.
	VersionColumn = "rkcy_version"
	// TimeColumn (timestamptz) holds the effective time of the last change.
	TimeColumn = "rkcy_time"
)

// validIdentifier matches the names that PostgreSQL accepts as quoted identifiers.
var validIdentifier = regexp.MustCompile(`^[^\x00]{1,63}$`)

// Validate returns an error that lists every problem with the mapping.
func (m Mapping) Validate() error {
	var errs []error
	if m.Concern == "" || m.New == nil || m.Encode == nil || m.Decode == nil {
		errs = append(errs, errors.New("the fields Concern, New, Encode and Decode are required"))
	}
	if !validIdentifier.MatchString(m.Table) {
		errs = append(errs, fmt.Errorf("the table name %q must have 1 to 63 characters, and no NUL", m.Table))
	}
	errs = append(errs, checkColumns(m.Columns)...)
	if m.InsertOnly && !m.Existing {
		errs = append(errs, errors.New("an insert-only table must be an existing table"))
	}
	if m.VersionColumns && (!m.Existing || m.InsertOnly) {
		errs = append(errs, errors.New("only an existing table with a key can gain version columns"))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("mapping of %s: %w", m.Concern, err)
	}
	return nil
}

// checkColumns returns the problems with a list of columns.
func checkColumns(columns []Column) (errs []error) {
	seen := map[string]bool{VersionColumn: true, TimeColumn: true}
	keys := 0
	for _, c := range columns {
		if !validIdentifier.MatchString(c.Name) || seen[c.Name] {
			errs = append(errs, fmt.Errorf("column %q is listed twice or reserved, "+
				"or its name is invalid (it must have 1 to 63 characters, and no NUL)", c.Name))
		}
		seen[c.Name] = true
		if c.Key {
			keys++
			if c.Type != "text" && !c.Text {
				errs = append(errs, fmt.Errorf(
					"key column %q has the type %s; change its type to text, or set the column's Text field", c.Name, c.Type))
			}
		}
	}
	if keys == 0 {
		errs = append(errs, errors.New("there is no key column; set Key on at least one column"))
	}
	return errs
}

// HasVersions reports whether the table has VersionColumn and TimeColumn.
func (m Mapping) HasVersions() bool { return !m.Existing || m.VersionColumns }

// KeyColumns returns the columns of the primary key.
func (m Mapping) KeyColumns() (key []Column) {
	for _, c := range m.Columns {
		if c.Key {
			key = append(key, c)
		}
	}
	return key
}

// KeyOf returns the instance key of a row, or "" if a key column does not hold a string.
func (m Mapping) KeyOf(values []any) string {
	parts := make([]string, 0, 4)
	for i, c := range m.Columns {
		if c.Key {
			part, ok := values[i].(string)
			if !ok {
				return ""
			}
			parts = append(parts, part)
		}
	}
	return txn.JoinKey(parts...)
}
