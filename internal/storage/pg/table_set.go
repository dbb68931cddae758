package pg

import (
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// tableSet holds the tables of all Concerns, either as the program defines them or extended by other releases. Once it is
// built, only what writeOrder caches can change.
type tableSet struct {
	mappings []storage.Mapping
	tables   map[string]*table // by Concern
	// order caches the result of writeOrder.
	order atomic.Pointer[[]string]
	// basis holds the models by which the tables are extended. It is nil for the program's own tables.
	basis *recordedModels
	// conflicts says why a Concern has no table.
	conflicts map[string]error
}

func newTableSet(basis *recordedModels) *tableSet {
	return &tableSet{tables: map[string]*table{}, basis: basis, conflicts: map[string]error{}}
}

// add adds the table of a mapping. e is nil unless m includes fields of other releases.
func (s *tableSet) add(m storage.Mapping, e *extension) {
	t := newTable(m)
	t.extension = e
	s.tables[m.Concern] = t
	s.mappings = append(s.mappings, m)
}

// tableOf returns the table of a Concern, or an error with errcode.Unimplemented if it has no mapping.
func (s *tableSet) tableOf(concern string) (*table, error) {
	tbl := s.tables[concern]
	switch {
	case tbl != nil:
		return tbl, nil
	case s.conflicts[concern] != nil: // accepted work must wait for the other release
		return nil, txn.Errorf(errcode.Unavailable, "%w", s.conflicts[concern])
	}
	return nil, txn.Errorf(errcode.Unimplemented, "no mapping for the Concern %q, neither in this program nor among %w", concern, errModels)
}

// checkNumber returns an error if the set is outdated, given the number of the latest recorded model. Rows may then have
// columns that a load would miss.
func (s *tableSet) checkNumber(number int64) error {
	// The program's own tables depend on no model. A lower number is a change too: a backup has been restored.
	if s.basis == nil || s.basis.number == number {
		return nil
	}
	return txn.Errorf(errcode.Unavailable, "%w have changed; try again", errModels)
}

// queueCheckNumber adds a statement that fails like checkNumber.
func (s *tableSet) queueCheckNumber(work *pgx.Batch) {
	work.Queue("SELECT " + modelNumber).QueryRow(func(row pgx.Row) error {
		var number int64
		if err := row.Scan(&number); err != nil {
			return err
		}
		return s.checkNumber(number)
	})
}
