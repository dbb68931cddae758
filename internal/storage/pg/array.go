package pg

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"
	pgxtype "github.com/jackc/pgx/v5/pgtype"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
)

// A transfer is the type in which the values of a column are sent to the server, named as an array type.
type transfer string

const (
	asText   transfer = "text[]"
	asBool   transfer = "boolean[]"
	asInt4   transfer = "integer[]"
	asInt8   transfer = "bigint[]"
	asFloat4 transfer = "real[]"
	asFloat8 transfer = "double precision[]"
	asBytea  transfer = "bytea[]"
	asTime   transfer = "timestamptz[]"
)

// transferOf returns the transfer of a column, or "" if its type is unsupported.
func transferOf(c storage.Column) transfer {
	switch {
	case c.Text, c.Type == pgtype.Text, c.Type == pgtype.JSONB:
		return asText
	case c.Name == storage.TimeColumn:
		return asTime
	}
	switch c.Type {
	case pgtype.Boolean:
		return asBool
	case pgtype.Smallint, pgtype.Integer:
		return asInt4
	case pgtype.Bigint:
		return asInt8
	case pgtype.Real:
		return asFloat4
	case pgtype.Double:
		return asFloat8
	case pgtype.Bytea:
		return asBytea
	}
	return ""
}

// checkTypes returns an error if a value that a mapping has returned does not suit its column. The encoders of arrays
// and of COPY rely on that check.
func checkTypes(columns []storage.Column, values []any) error {
	for i, value := range values {
		as, fits := transferOf(columns[i]), false
		switch value.(type) {
		case nil:
			fits = true
		case string:
			fits = as == asText
		case []byte:
			fits = as == asText || as == asBytea
		case bool:
			fits = as == asBool
		case int32:
			fits = as == asInt4 || as == asInt8
		case int64:
			fits = as == asInt8
		case float32:
			fits = as == asFloat4
		case float64:
			fits = as == asFloat8
		}
		if !fits {
			return fmt.Errorf("the mapping returned an unexpected %T for column number %d", value, i+1)
		}
	}
	return nil
}

// array is a parameter that is written in PostgreSQL's binary format straight into the driver's buffer, when its
// statement is sent. Its source must not change until then.
type array struct {
	length int
	// element appends the ith element, preceded by its size.
	element func(b []byte, i int) []byte
	// reserve is the expected size of this parameter and the following ones. Without it, the buffer would be
	// reallocated dozens of times for each statement.
	reserve int
}

const (
	arrayHeaderBytes = 20
	// nullSize is the size of an element that is NULL: -1.
	nullSize = math.MaxUint32
)

// columnArray returns the values in the column with index c of rows, whose types must have been checked.
func columnArray(columns []storage.Column, rows []row, c int) *array {
	wide := transferOf(columns[c]) == asInt8
	return &array{length: len(rows), element: func(b []byte, i int) []byte {
		switch v := rows[i].values[c].(type) {
		case string:
			return appendSized(b, v)
		case []byte:
			return appendSized(b, v)
		case bool:
			if v {
				return appendSized(b, "\x01")
			}
			return appendSized(b, "\x00")
		case int32:
			if wide {
				return appendInt8(b, int64(v))
			}
			return append4(b, uint32(v)) //nolint:gosec // the same bits
		case int64:
			return appendInt8(b, v)
		case float32:
			return append4(b, math.Float32bits(v))
		case float64:
			return append8(b, math.Float64bits(v))
		}
		return binary.BigEndian.AppendUint32(b, nullSize)
	}}
}

// columnArrays returns one array for each column of rows. The first reserves room for all, and for the platform's
// columns.
func columnArrays(columns []storage.Column, rows []row) []any {
	args, reserve := make([]any, len(columns), len(columns)+2), arrayHeaderBytes*(len(columns)+2)
	for i := range rows {
		reserve += sizeOf(rows[i].values) + platformBytes
	}
	for c := range columns {
		a := columnArray(columns, rows, c)
		args[c], a.reserve, reserve = a, reserve, 0
	}
	return args
}

// textArray returns an array of type text[].
func textArray(texts []string) *array {
	a := &array{length: len(texts), element: func(b []byte, i int) []byte { return appendSized(b, texts[i]) }, reserve: arrayHeaderBytes}
	for _, s := range texts {
		a.reserve += 4 + len(s)
	}
	return a
}

// int8Array returns an array of type bigint[] or timestamptz[].
func int8Array(length int, at func(i int) int64) *array {
	return &array{
		length: length, element: func(b []byte, i int) []byte { return appendInt8(b, at(i)) },
		reserve: arrayHeaderBytes + 12*length,
	}
}

func appendSized[T string | []byte](b []byte, v T) []byte {
	return append(binary.BigEndian.AppendUint32(b, uint32(len(v))), v...) //nolint:gosec // a value is far smaller than 2 GiB
}

func append4(b []byte, v uint32) []byte {
	return binary.BigEndian.AppendUint32(append(b, 0, 0, 0, 4), v)
}

func append8(b []byte, v uint64) []byte {
	return binary.BigEndian.AppendUint64(append(b, 0, 0, 0, 8), v)
}

func appendInt8(b []byte, v int64) []byte { return append8(b, uint64(v)) } //nolint:gosec // the same bits

// arrayCodec extends the driver's codec of an array type to values of type *array.
type arrayCodec struct{ *pgxtype.ArrayCodec }

// registerArrays lets a connection send parameters of type *array.
func registerArrays(_ context.Context, conn *pgx.Conn) error {
	types := conn.TypeMap()
	for _, oid := range []uint32{
		pgxtype.TextArrayOID, pgxtype.BoolArrayOID, pgxtype.Int4ArrayOID, pgxtype.Int8ArrayOID,
		pgxtype.Float4ArrayOID, pgxtype.Float8ArrayOID, pgxtype.ByteaArrayOID, pgxtype.TimestamptzArrayOID,
	} {
		t, _ := types.TypeForOID(oid)
		//nolint:forcetypeassert // built in
		types.RegisterType(&pgxtype.Type{Name: t.Name, OID: oid, Codec: arrayCodec{t.Codec.(*pgxtype.ArrayCodec)}})
	}
	return nil
}

// PlanEncode implements pgxtype.Codec.
func (c arrayCodec) PlanEncode(m *pgxtype.Map, oid uint32, format int16, value any) pgxtype.EncodePlan {
	if _, ok := value.(*array); ok && format == pgxtype.BinaryFormatCode {
		return c
	}
	return c.ArrayCodec.PlanEncode(m, oid, format, value)
}

// Encode implements pgxtype.EncodePlan.
func (c arrayCodec) Encode(value any, b []byte) ([]byte, error) {
	a := value.(*array) //nolint:forcetypeassert // see PlanEncode
	b = slices.Grow(b, a.reserve)
	// The header has the number of dimensions, a flag for NULLs that the server ignores, the type of the elements, and
	// the length and lower bound of the dimension.
	for _, n := range [...]uint32{1, 1, c.ElementType.OID, uint32(a.length), 1} { //nolint:gosec // far fewer than 2^31 rows
		b = binary.BigEndian.AppendUint32(b, n)
	}
	for i := range a.length {
		b = a.element(b, i)
	}
	return b, nil
}

// send runs statements. It first makes room for their arrays in the connection's send buffer, which the driver discards
// after each request, and would otherwise regrow in so many steps that they allocate four times its size.
func send(ctx context.Context, conn *pgx.Conn, work *pgx.Batch) error {
	const statementBytes = 256
	size := 0
	for _, q := range work.QueuedQueries {
		size += statementBytes
		for _, arg := range q.Arguments {
			switch arg := arg.(type) {
			case *array:
				size += arg.reserve
			case []byte:
				size += len(arg)
			}
		}
	}
	data := conn.PgConn().CustomData()
	buffer, _ := data[bufferKey].([]byte)
	if cap(buffer) < size {
		if buffer = make([]byte, 0, size+size/4); size <= maxKeptBytes {
			data[bufferKey] = buffer
		}
	}
	conn.PgConn().Frontend().Send(room{buffer: buffer})
	return conn.SendBatch(ctx, work).Close()
}

// A connection keeps its send buffer under bufferKey in its custom data, unless a request exceeds maxKeptBytes. No
// other connection uses that buffer, and the driver writes it synchronously.
const (
	bufferKey    = "rkcy.send"
	maxKeptBytes = 2 << 20
)

// room is a message that has no bytes, but replaces the buffer to which it is appended with a larger one.
type room struct {
	pgproto3.FrontendMessage
	buffer []byte
}

// Encode implements pgproto3.Message.
func (r room) Encode(b []byte) ([]byte, error) { return append(r.buffer, b...), nil }
