package pgwrite

import (
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// maxGuessedBytes limits the memory that is reserved for a column because of its first value.
const maxGuessedBytes = 64 << 10

// Rows collects the rows of one statement, as one array per column. Their changes must have the same operation.
type Rows struct {
	table   *pgtable.Table
	changes []BatchChange
	// columns holds the elements of each array, and bytes their total size.
	columns [][]byte
	bytes   int
}

// NewRows returns an empty collection that has room for about n rows.
func NewRows(t *pgtable.Table, n int) *Rows {
	return &Rows{table: t, changes: make([]BatchChange, 0, n), columns: make([][]byte, len(t.Mapping.Columns))}
}

// Add copies the values of a change, whose types must have been checked.
func (r *Rows) Add(l BatchChange, values []rkcyimpl.Value) {
	for i, v := range values {
		column := r.columns[i]
		if column == nil {
			column = make([]byte, 0, min((12+len(v.Bytes))*cap(r.changes), maxGuessedBytes))
		}
		r.columns[i] = r.table.AppendElement(column, i, v)
		r.bytes += len(r.columns[i]) - len(column)
	}
	r.changes = append(r.changes, l)
}

// Array returns the parameter for the column with the given index.
func (r *Rows) Array(column int) *pgtable.Array {
	return &pgtable.Array{Length: len(r.changes), Elements: r.columns[column]}
}

// args returns the parameters of Table.InsertRows and its variants. The first reserves room for all.
func (r *Rows) args() []any {
	args := make([]any, len(r.columns), len(r.columns)+2)
	for i := range args {
		args[i] = r.Array(i)
	}
	args[0].(*pgtable.Array).Reserve = pgtable.ArrayHeaderBytes*cap(args) + r.bytes + platformBytes*len(r.changes)
	if r.table.Mapping.HasVersions() {
		versions, times := platformValues(r.changes)
		args = append(args, versions, times)
	}
	return args
}

func (r *Rows) keys() []string { return keysOf(r.changes, r.changes[0].op) }
