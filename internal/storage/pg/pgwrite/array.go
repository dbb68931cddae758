package pgwrite

import (
	"encoding/binary"
	"math"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// columnArray returns the values in the column with index c of rows, whose types must have been checked.
func columnArray(columns []rkcyimpl.Column, rows []Row, c int) *pgtable.Array {
	wide := pgtable.TransferOf(columns[c]) == pgtable.AsInt8
	return &pgtable.Array{Length: len(rows), Element: func(b []byte, i int) []byte {
		switch v := rows[i].Values[c].(type) {
		case string:
			return pgtable.AppendSized(b, v)
		case []byte:
			return pgtable.AppendSized(b, v)
		case bool:
			if v {
				return pgtable.AppendSized(b, "\x01")
			}
			return pgtable.AppendSized(b, "\x00")
		case int32:
			if wide {
				return pgtable.AppendInt8(b, int64(v))
			}
			return pgtable.Append4(b, uint32(v))
		case int64:
			return pgtable.AppendInt8(b, v)
		case float32:
			return pgtable.Append4(b, math.Float32bits(v))
		case float64:
			return pgtable.Append8(b, math.Float64bits(v))
		}
		return binary.BigEndian.AppendUint32(b, pgtable.NullSize)
	}}
}

// ColumnArrays returns one array for each column of rows. The first reserves room for all, and for the platform's
// columns.
func ColumnArrays(columns []rkcyimpl.Column, rows []Row) []any {
	args, reserve := make([]any, len(columns), len(columns)+2), pgtable.ArrayHeaderBytes*(len(columns)+2)
	for i := range rows {
		reserve += pgtable.SizeOf(rows[i].Values) + platformBytes
	}
	for c := range columns {
		a := columnArray(columns, rows, c)
		args[c], a.Reserve, reserve = a, reserve, 0
	}
	return args
}
