package pg

import (
	"fmt"

	pgxtype "github.com/jackc/pgx/v5/pgtype"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
)

// array builds the array parameter that holds one column of many rows.
type array struct {
	sql  string
	make func(rows []row, column int) (any, error)
}

// arrays has an entry for each supported column type.
var arrays = map[string]array{
	pgtype.Text:     {"text[]", func(rows []row, c int) (any, error) { return collect(rows, c, toText) }},
	pgtype.Boolean:  {"boolean[]", func(rows []row, c int) (any, error) { return collect(rows, c, toBool) }},
	pgtype.Smallint: {"integer[]", func(rows []row, c int) (any, error) { return collect(rows, c, toInt4) }},
	pgtype.Integer:  {"integer[]", func(rows []row, c int) (any, error) { return collect(rows, c, toInt4) }},
	pgtype.Bigint:   {"bigint[]", func(rows []row, c int) (any, error) { return collect(rows, c, toInt8) }},
	pgtype.Real:     {"real[]", func(rows []row, c int) (any, error) { return collect(rows, c, toFloat4) }},
	pgtype.Double:   {"double precision[]", func(rows []row, c int) (any, error) { return collect(rows, c, toFloat8) }},
	pgtype.Bytea:    {"bytea[]", func(rows []row, c int) (any, error) { return flat(collect(rows, c, toBytes)) }},
	pgtype.JSONB:    {"text[]", func(rows []row, c int) (any, error) { return collect(rows, c, toText) }},
}

// arrayOf returns the array builder for a column. Its make field is nil if the type is unsupported.
func arrayOf(c storage.Column) array {
	switch {
	case c.Text:
		return arrays[pgtype.Text]
	case c.Name == storage.TimeColumn: // platformValues builds it
		return array{sql: "timestamptz[]"}
	}
	return arrays[c.Type]
}

// cells holds the values of one column as an array parameter. Unlike pgxtype.FlatArray, it does not
// allocate for each element.
type cells[T any] []T

// Dimensions implements pgxtype.ArrayGetter.
func (c cells[T]) Dimensions() []pgxtype.ArrayDimension {
	return []pgxtype.ArrayDimension{{Length: int32(len(c)), LowerBound: 1}} //nolint:gosec // a batch has far fewer than 2^31 rows
}

// Index implements pgxtype.ArrayGetter.
func (c cells[T]) Index(i int) any { return &c[i] }

// IndexType implements pgxtype.ArrayGetter.
func (c cells[T]) IndexType() any { return new(T) }

// collect applies the convert function to column c of every row. A nil value is not converted; it
// becomes the zero value of T, which represents NULL.
func collect[T any](rows []row, c int, convert func(any) (T, bool)) (cells[T], error) {
	out := make(cells[T], len(rows))
	for i, r := range rows {
		v := r.values[c]
		if v == nil {
			continue
		}
		var ok bool
		if out[i], ok = convert(v); !ok {
			return nil, r.change.reject(unexpectedType(v, c))
		}
	}
	return out, nil
}

// unexpectedType returns the error for a value that does not suit the column with the given index.
func unexpectedType(value any, column int) error {
	return fmt.Errorf("the mapping returned an unexpected %T for column number %d", value, column+1)
}

func toText(v any) (pgxtype.Text, bool) {
	switch v := v.(type) {
	case string:
		return pgxtype.Text{String: v, Valid: true}, true
	case []byte:
		return pgxtype.Text{String: string(v), Valid: true}, true
	}
	return pgxtype.Text{}, false
}

func toBool(v any) (pgxtype.Bool, bool) {
	b, ok := v.(bool)
	return pgxtype.Bool{Bool: b, Valid: true}, ok
}

func toInt4(v any) (pgxtype.Int4, bool) {
	n, ok := v.(int32)
	return pgxtype.Int4{Int32: n, Valid: true}, ok
}

func toInt8(v any) (pgxtype.Int8, bool) {
	switch n := v.(type) {
	case int64:
		return pgxtype.Int8{Int64: n, Valid: true}, true
	case int32:
		return pgxtype.Int8{Int64: int64(n), Valid: true}, true
	}
	return pgxtype.Int8{}, false
}

func toFloat4(v any) (pgxtype.Float4, bool) {
	f, ok := v.(float32)
	return pgxtype.Float4{Float32: f, Valid: true}, ok
}

func toFloat8(v any) (pgxtype.Float8, bool) {
	f, ok := v.(float64)
	return pgxtype.Float8{Float64: f, Valid: true}, ok
}

// toBytes converts a bytea value. An empty value must not be nil, which would mean NULL.
func toBytes(v any) ([]byte, bool) {
	b, ok := v.([]byte)
	if ok && b == nil {
		b = []byte{}
	}
	return b, ok
}

// flat converts cells to a pgxtype.FlatArray. Use it if the elements are already references, such
// as byte slices.
func flat[T any](c cells[T], err error) (pgxtype.FlatArray[T], error) {
	return pgxtype.FlatArray[T](c), err
}
