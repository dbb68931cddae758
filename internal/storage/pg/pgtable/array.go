package pgtable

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
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// A transfer is the type in which the values of a column are sent to the server, named as an array type.
type transfer string

const (
	AsText   transfer = "text[]"
	asBool   transfer = "boolean[]"
	asInt4   transfer = "integer[]"
	asInt8   transfer = "bigint[]"
	asFloat4 transfer = "real[]"
	asFloat8 transfer = "double precision[]"
	asBytea  transfer = "bytea[]"
	asTime   transfer = "timestamptz[]"
)

// TransferOf returns the transfer of a column, or "" if its type is unsupported.
func TransferOf(c rkcyimpl.Column) transfer {
	switch {
	case c.Text, c.Type == pgtype.Text, c.Type == pgtype.JSONB:
		return AsText
	case c.Name == rkcyimpl.TimeColumn:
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

// CheckTypes returns an error if a value that the mapping has returned does not suit its column. The encoders of arrays
// and of COPY rely on that check.
func (t *Table) CheckTypes(values []rkcyimpl.Value) error {
	for i, v := range values {
		as, fits := t.transfers[i], false
		switch v.Kind {
		case rkcyimpl.KindNull:
			fits = true
		case rkcyimpl.KindText:
			fits = as == AsText
		case rkcyimpl.KindBytes:
			fits = as == AsText || as == asBytea
		case rkcyimpl.KindBool:
			fits = as == asBool
		case rkcyimpl.KindInt32:
			fits = as == asInt4 || as == asInt8
		case rkcyimpl.KindInt64:
			fits = as == asInt8
		case rkcyimpl.KindFloat32:
			fits = as == asFloat4
		case rkcyimpl.KindFloat64:
			fits = as == asFloat8
		}
		if !fits {
			return fmt.Errorf("the mapping returned an unexpected %T for column number %d", v.Any(), i+1)
		}
	}
	return nil
}

// AppendElement appends a value to the elements of the array for the column with the given index.
func (t *Table) AppendElement(b []byte, column int, v rkcyimpl.Value) []byte {
	switch v.Kind {
	case rkcyimpl.KindNull:
		return binary.BigEndian.AppendUint32(b, nullSize)
	case rkcyimpl.KindText, rkcyimpl.KindBytes:
		return appendSized(b, v.Bytes)
	case rkcyimpl.KindBool:
		return append(b, 0, 0, 0, 1, byte(v.Bits))
	case rkcyimpl.KindInt32, rkcyimpl.KindFloat32:
		if t.transfers[column] != asInt8 {
			return binary.BigEndian.AppendUint32(append(b, 0, 0, 0, 4), uint32(v.Bits))
		}
		fallthrough
	default:
		return append8(b, v.Bits)
	}
}

// Array is a parameter that is written in PostgreSQL's binary format straight into the driver's buffer, when its
// statement is sent. Its source must not change until then.
type Array struct {
	Length int
	// Elements holds the elements, each preceded by its size. Or else Element appends the ith one in that form.
	Elements []byte
	Element  func(b []byte, i int) []byte
	// Reserve is the expected size of this parameter and the following ones. Without it, the buffer would be
	// reallocated dozens of times for each statement.
	Reserve int
}

const (
	ArrayHeaderBytes = 20
	// nullSize is the size of an element that is NULL: -1.
	nullSize = math.MaxUint32
)

// TextArray returns an array of type text[].
func TextArray(texts []string) *Array {
	a := &Array{Length: len(texts), Element: func(b []byte, i int) []byte { return appendSized(b, texts[i]) }, Reserve: ArrayHeaderBytes}
	for _, s := range texts {
		a.Reserve += 4 + len(s)
	}
	return a
}

// Int8Array returns an array of type bigint[] or timestamptz[].
func Int8Array(length int, at func(i int) int64) *Array {
	return &Array{
		Length: length, Element: func(b []byte, i int) []byte { return append8(b, uint64(at(i))) },
		Reserve: ArrayHeaderBytes + 12*length,
	}
}

func appendSized[T string | []byte](b []byte, v T) []byte {
	return append(binary.BigEndian.AppendUint32(b, uint32(len(v))), v...)
}

func append8(b []byte, v uint64) []byte {
	return binary.BigEndian.AppendUint64(append(b, 0, 0, 0, 8), v)
}

// arrayCodec extends the driver's codec of an array type to values of type *array.
type arrayCodec struct{ *pgxtype.ArrayCodec }

// RegisterArrays lets a connection send parameters of type *array.
func RegisterArrays(_ context.Context, conn *pgx.Conn) error {
	types := conn.TypeMap()
	for _, oid := range []uint32{
		pgxtype.TextArrayOID, pgxtype.BoolArrayOID, pgxtype.Int4ArrayOID, pgxtype.Int8ArrayOID,
		pgxtype.Float4ArrayOID, pgxtype.Float8ArrayOID, pgxtype.ByteaArrayOID, pgxtype.TimestamptzArrayOID,
	} {
		t, _ := types.TypeForOID(oid)
		types.RegisterType(&pgxtype.Type{Name: t.Name, OID: oid, Codec: arrayCodec{t.Codec.(*pgxtype.ArrayCodec)}})
	}
	return nil
}

// PlanEncode implements pgxtype.Codec.
func (c arrayCodec) PlanEncode(m *pgxtype.Map, oid uint32, format int16, value any) pgxtype.EncodePlan {
	if _, ok := value.(*Array); ok && format == pgxtype.BinaryFormatCode {
		return c
	}
	return c.ArrayCodec.PlanEncode(m, oid, format, value)
}

// Encode implements pgxtype.EncodePlan.
func (c arrayCodec) Encode(value any, b []byte) ([]byte, error) {
	a := value.(*Array)
	b = slices.Grow(b, a.Reserve)
	// The header has the number of dimensions, a flag for NULLs that the server ignores, the type of the elements, and
	// the length and lower bound of the dimension.
	for _, n := range [...]uint32{1, 1, c.ElementType.OID, uint32(a.Length), 1} {
		b = binary.BigEndian.AppendUint32(b, n)
	}
	if a.Element == nil {
		return append(b, a.Elements...), nil
	}
	for i := range a.Length {
		b = a.Element(b, i)
	}
	return b, nil
}

// Send runs statements. It first makes room for their arrays in the connection's send buffer, which the driver discards
// after each request, and would otherwise regrow in so many steps that they allocate four times its size.
func Send(ctx context.Context, conn *pgx.Conn, work *pgx.Batch) error {
	const statementBytes = 256
	size := 0
	for _, q := range work.QueuedQueries {
		size += statementBytes
		for _, arg := range q.Arguments {
			switch arg := arg.(type) {
			case *Array:
				size += arg.Reserve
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
	maxKeptBytes = 8 << 20
)

// room is a message that has no bytes, but replaces the buffer to which it is appended with a larger one.
type room struct {
	pgproto3.FrontendMessage
	buffer []byte
}

// Encode implements pgproto3.Message.
func (r room) Encode(b []byte) ([]byte, error) { return append(r.buffer, b...), nil }
