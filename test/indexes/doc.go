// Package indexes tests secondary indexes, unique fields, references and partition keys on running nodes, through builds,
// releases, restores and repairs.
package indexes
