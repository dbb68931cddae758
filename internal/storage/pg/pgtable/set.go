package pgtable

import (
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Set holds the tables of all Concerns, either as the program defines them or extended by other releases. Once it is
// built, only what WriteOrder caches can change.
type Set struct {
	Mappings []rkcyimpl.Mapping
	Tables   map[string]*Table // by Concern
	// order caches the result of WriteOrder.
	order atomic.Pointer[[]string]
	// Basis holds the models by which the tables are extended. It is nil for the program's own tables.
	Basis *RecordedModels
	// Conflicts says why a Concern has no table.
	Conflicts map[string]error
}

func NewSet(basis *RecordedModels) *Set {
	return &Set{Tables: map[string]*Table{}, Basis: basis, Conflicts: map[string]error{}}
}

// Add adds the table of a mapping. e is nil unless m includes fields of other releases.
func (s *Set) Add(m rkcyimpl.Mapping, e *Extension) {
	t := New(m)
	t.Extension = e
	s.Tables[m.Concern] = t
	s.Mappings = append(s.Mappings, m)
}

// TableOf returns the table of a Concern, or an error with errcode.Unimplemented if it has no mapping.
func (s *Set) TableOf(concern string) (*Table, error) {
	tbl := s.Tables[concern]
	switch {
	case tbl != nil:
		return tbl, nil
	case s.Conflicts[concern] != nil: // accepted work must wait for the other release
		return nil, txn.Errorf(errcode.Unavailable, "%w", s.Conflicts[concern])
	}
	return nil, txn.Errorf(errcode.Unimplemented, "no mapping for the Concern %q, neither in this program nor among %w", concern, ErrModels)
}

// checkNumber returns an error if the set is outdated, given the number of the latest recorded model. Rows may then have
// columns that a load would miss.
func (s *Set) checkNumber(number int64) error {
	// The program's own tables depend on no model. A lower number is a change too: a backup has been restored.
	if s.Basis == nil || s.Basis.Number == number {
		return nil
	}
	return txn.Errorf(errcode.Unavailable, "%w have changed; try again", ErrModels)
}

// QueueCheckNumber adds a statement that fails like checkNumber.
func (s *Set) QueueCheckNumber(work *pgx.Batch) {
	work.Queue("SELECT " + ModelNumber).QueryRow(func(row pgx.Row) error {
		var number int64
		if err := row.Scan(&number); err != nil {
			return err
		}
		return s.checkNumber(number)
	})
}
