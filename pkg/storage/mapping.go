package storage

import (
	"errors"
	"fmt"
	"regexp"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Mapping says how the instances of a Concern become rows of a table. The
// generator writes one; package column does its work.
type Mapping struct {
	Concern string
	Table   string
	// Schema of the table, "" for what the search path of the database finds.
	Schema string
	// Existing says that the table was there before the platform: it has none of the
	// platform's columns, and what they would have is in the table rkcy_instance.
	Existing bool
	// Columns of the table, except VersionColumn and TimeColumn.
	Columns []Column
	// Indexes of the table besides those of its columns, each the columns that it has, as SQL.
	Indexes []string
	// Related says that others refer to the Concern, so that the table has a
	// RelatedColumn, too.
	Related bool
	New     func() proto.Message
	// Encode returns one value per column: string, bool, int32, int64,
	// float32, float64, []byte (bytea, and the JSON text of jsonb), or nil for
	// NULL. Decode is its inverse. Both are safe for concurrent use.
	Encode func(proto.Message) ([]any, error)
	Decode func([]any) (proto.Message, error)
	// Children has the parts of an instance that are rows of other tables.
	Children []ChildTable
	// Values, where set, says whose unique values the table has.
	Unique *UniqueValues
}

// Column is one column of a table.
type Column struct {
	Name string
	// Type as PostgreSQL calls it: text boolean smallint integer bigint real "double
	// precision" bytea jsonb, or with Text any other.
	Type string
	// Text says that values travel as the text of their type.
	Text bool
	// Key marks the primary key: a column of type text, or several with Text, whose values
	// are the parts of the key (txn.JoinKey).
	Key bool
	// Index asks for an index that finds rows by equality.
	Index bool
	// NotNull says that Encode never returns nil for it. The key is not null
	// without saying so.
	NotNull bool
	// ReadOnly says that another program owns the column: it is written with a new row only.
	ReadOnly bool
}

// Columns that a table has besides those of its mapping.
const (
	// VersionColumn is the version of the instance, bigint.
	VersionColumn = "rkcy_version"
	// TimeColumn is the effective time of the last change, timestamptz.
	TimeColumn = "rkcy_time"
	// RelatedColumn is what the instance knows of its children, bytea: a
	// serialized rkcyv1.Instance that has nothing else, NULL without children.
	RelatedColumn = "rkcy_related"
)

// validIdentifier is what PostgreSQL takes in quotes.
var validIdentifier = regexp.MustCompile(`^[^\x00]{1,63}$`)

// Validate reports every fault of the mapping.
func (m Mapping) Validate() error {
	var faults []error
	if m.Concern == "" || m.New == nil || m.Encode == nil || m.Decode == nil {
		faults = append(faults, errors.New("concern or a function is missing"))
	}
	if !validIdentifier.MatchString(m.Table) {
		faults = append(faults, fmt.Errorf("table %q does not match %s", m.Table, validIdentifier))
	}
	faults = append(faults, checkColumns(m.Columns, map[string]bool{VersionColumn: true, TimeColumn: true, RelatedColumn: true})...)
	if m.Existing && len(m.Children) > 0 {
		faults = append(faults, errors.New("a table that was there before cannot have child tables"))
	}
	tables := map[string]bool{m.Table: true}
	for _, c := range m.Children {
		if tables[c.Table] {
			faults = append(faults, fmt.Errorf("table %q is there twice", c.Table))
		}
		tables[c.Table] = true
		if err := errors.Join(c.check()...); err != nil {
			faults = append(faults, fmt.Errorf("child table %q: %w", c.Table, err))
		}
	}
	if err := errors.Join(faults...); err != nil {
		return fmt.Errorf("mapping of %s: %w", m.Concern, err)
	}
	return nil
}

// checkColumns are those of columns, whose names must not have been seen.
func checkColumns(columns []Column, seen map[string]bool) (faults []error) {
	keys := 0
	for _, c := range columns {
		if !validIdentifier.MatchString(c.Name) || seen[c.Name] {
			faults = append(faults, fmt.Errorf("column %q is there twice, reserved, or does not match %s", c.Name, validIdentifier))
		}
		seen[c.Name] = true
		if c.Key {
			keys++
			if c.Type != "text" && !c.Text {
				faults = append(faults, fmt.Errorf("key column %q is of type %s, and does not travel as text", c.Name, c.Type))
			}
		}
	}
	if keys == 0 {
		faults = append(faults, errors.New("no column is the key"))
	}
	return faults
}

// KeyColumns returns the primary key.
func (m Mapping) KeyColumns() (key []Column) {
	for _, c := range m.Columns {
		if c.Key {
			key = append(key, c)
		}
	}
	return key
}

// Shared reports whether other programs own columns, and whether they own all but the key.
func (m Mapping) Shared() (some, all bool) {
	all = true
	for _, c := range m.Columns {
		some, all = some || c.ReadOnly, all && (c.ReadOnly || c.Key)
	}
	return some, some && all
}

// KeyOf returns the key of a row, "" if its values are not those of a key.
func (m Mapping) KeyOf(values []any) string {
	var parts []string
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

// UniqueValues are those that a unique field has.
type UniqueValues struct {
	// Of is the mapping of the instances with the field. A target takes the values of rows
	// that are there before the platform is.
	Of    Mapping
	Field string
	// Value returns what may be there once, "" for an instance without.
	Value func(proto.Message) string
}

// UniqueMapping returns the mapping of the Concern that has the values of a
// unique field. Concern and table have the same name.
func UniqueMapping(index string, values *UniqueValues) Mapping {
	return Mapping{
		Unique:  values,
		Concern: index,
		Table:   index,
		Columns: []Column{
			{Name: "value", Type: "text", Key: true},
			{Name: "owner", Type: "text", NotNull: true},
		},
		New: func() proto.Message { return &rkcyv1.UniqueEntry{} },
		Encode: func(m proto.Message) ([]any, error) {
			e, ok := m.(*rkcyv1.UniqueEntry)
			if !ok {
				return nil, fmt.Errorf("index %s has a %T", index, m)
			}
			return []any{e.GetValue(), e.GetOwner()}, nil
		},
		Decode: func(row []any) (proto.Message, error) {
			e := &rkcyv1.UniqueEntry{}
			for i, to := range []*string{&e.Value, &e.Owner} {
				var ok bool
				if *to, ok = row[i].(string); !ok {
					return nil, fmt.Errorf("column %d of index %s is a %T", i+1, index, row[i])
				}
			}
			return e, nil
		},
	}
}
