package bulkload

import "fmt"

// The limits of a cycle of references, which must fit into one transaction with its results and added steps.
const (
	maxCycleRows  = 5000
	maxCycleBytes = 1 << 20
)

// parentsFirst returns an order in which no row comes before one to which it refers, except in a cycle. It ties the rows
// of each cycle together. Otherwise it keeps the order of the file. index has the position of each key in rows.
func parentsFirst(rows []row, index map[string]int) ([]int, error) {
	s := sorter{rows: rows, index: index, depth: make([]int, len(rows)), order: make([]int, 0, len(rows))}
	for i := range rows {
		s.visit(i)
	}
	return s.order, s.err
}

// sorter finds strongly connected components with Tarjan's algorithm, which completes them parents first.
type sorter struct {
	rows  []row
	index map[string]int
	// open has the rows that have been visited, but are not in order yet.
	open []int
	// depth is 0 for a row that has not been visited, its position in open from 1, or more than any such position.
	depth []int
	order []int
	err   error
}

// visit returns the lowest depth that can be reached from a row.
func (s *sorter) visit(i int) int {
	if s.depth[i] != 0 {
		return s.depth[i]
	}
	s.open = append(s.open, i)
	s.depth[i] = len(s.open)
	lowest := s.depth[i]
	for _, key := range s.rows[i].parents {
		if parent, inFile := s.index[key]; inFile {
			lowest = min(lowest, s.visit(parent))
		}
	}
	if lowest == s.depth[i] {
		s.close(lowest - 1)
	}
	return lowest
}

// close moves a component from the end of open to order.
func (s *sorter) close(from int) {
	component := s.open[from:]
	size := 0
	for n, i := range component {
		s.depth[i] = len(s.rows) + 1
		s.rows[i].tied = n > 0
		size += len(s.rows[i].value)
	}
	if s.err == nil && (len(component) > maxCycleRows || size > maxCycleBytes) {
		s.err = fmt.Errorf("line %d: %d rows refer to each other in a cycle, which is too large for one transaction; "+
			"leave one of the references empty, and set it with a job after the load", s.rows[component[0]].line, len(component))
	}
	s.order = append(s.order, component...)
	s.open = s.open[:from]
}
