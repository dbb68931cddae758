package pg

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/storage/compat"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// incompatibilities holds, by Concern, the reasons why the previous release could not run next to this program.
type incompatibilities map[string][]string

// sorted returns the reasons of all Concerns.
func (in incompatibilities) sorted() (all []string) {
	for _, reasons := range in {
		all = append(all, reasons...)
	}
	slices.Sort(all)
	return all
}

// RecordModels tells the older programs that use the database how this one stores its Concerns. It returns the result of
// Incompatibilities. Those Concerns are recorded only before the program's first write, because that stops the older programs.
//
// It also records and accepts the program's signatures. It records nothing if CheckStored fails.
func RecordModels(ctx context.Context, t *Target) ([]string, error) {
	if err := CheckStored(ctx, t); err != nil {
		return nil, err
	}
	reasons, err := t.releases.compare(ctx)
	if err == nil {
		err = t.releases.record(ctx, reasons)
	}
	if err == nil {
		err = recordSignatures(ctx, t.pool, t.cfg.Signatures, true)
	}
	if err != nil {
		return nil, fmt.Errorf("postgres: write %s: %w", pgtable.ModelTable, pgclient.Describe(err))
	}
	return reasons.sorted(), nil
}

// ErrMisread is wrapped by the error of CheckStored.
var ErrMisread = errors.New("this program would change the meaning of stored data")

// CheckStored returns an error if the program would misread the instances, or the pending calls, that other releases
// have stored. It needs none of the application's migrations, so it can refuse a release before anything has
// changed.
func CheckStored(ctx context.Context, t *Target) error {
	found, err := t.readModels(ctx)
	if err != nil {
		return pgclient.SchemaError(err)
	}
	// Calls may be pending although no model is recorded, because a manual conversion deletes the models.
	problems, err := misreadCalls(ctx, t, found)
	if err != nil {
		return pgclient.SchemaError(err)
	}
	for _, m := range t.cfg.Mappings {
		problems = append(problems, misread(found, m)...)
	}
	if len(problems) == 0 {
		return nil
	}
	return txn.Errorf(errcode.FailedPrecondition, "%w:\n%s", ErrMisread, strings.Join(problems, "\n"))
}

// misread returns the ways in which a mapping's message would misread the instances of other releases. Any of them may
// have written a row, however long ago.
func misread(r *pgtable.RecordedModels, m rkcyimpl.Mapping) (problems []string) {
	// A recorded model has passed this check. Later ones may have widened its fields, but a rollback must still start.
	if r.Own[m.Concern] {
		return nil
	}
	now, others := m.New().ProtoReflect().Descriptor(), r.Others[m.Concern]
	for _, other := range others {
		// Once a release has removed a field, a later one may give its name and its column to another.
		var removed []protoreflect.FieldNumber
		for i := range other.Desc.Fields().Len() {
			n := other.Desc.Fields().Get(i).Number()
			if now.ReservedRanges().Has(n) && slices.ContainsFunc(others, func(o *pgtable.Model) bool {
				return o.Desc.ReservedRanges().Has(n)
			}) {
				removed = append(removed, n)
			}
		}
		for _, change := range compat.CompareConcern(m.Concern, other.Desc, now, removed...) {
			// A hotfix lacks the fields of the next release, and keeps their values. The reuse of a number is still found,
			// because no model is ever deleted.
			if !change.Unreserved && !slices.Contains(problems, change.String()) {
				problems = append(problems, change.String())
			}
		}
	}
	return problems
}

// Incompatibilities returns the reasons why the previous release could not run next to this program, or after it. It
// changes nothing, and needs no migration, but can check the values of a new column only once that exists.
func Incompatibilities(ctx context.Context, t *Target) ([]string, error) {
	reasons, err := t.releases.compare(ctx)
	if err != nil {
		return nil, pgclient.SchemaError(err)
	}
	return reasons.sorted(), nil
}

// compare looks at the program's models as the previous release would, once they were recorded.
func (r *releases) compare(ctx context.Context) (incompatibilities, error) {
	found, err := r.read(ctx)
	if err != nil {
		return nil, err
	}
	reasons := incompatibilities{}
	if found.Number == 0 { // this is the first release
		return reasons, nil
	}
	for _, m := range r.own.Mappings {
		if found.Own[m.Concern] { // the other releases already know this model
			continue
		}
		report := func(format string, args ...any) {
			reasons[m.Concern] = append(reasons[m.Concern], m.Concern+": "+fmt.Sprintf(format, args...))
		}
		if problems := misread(found, m); len(problems) > 0 {
			reasons[m.Concern] = problems
			continue
		}
		mine := pgtable.ModelOf(m)
		previous := pgtable.ModelOf(pgtable.EmptyMapping(mine)) // what a release starts from if it lacks the Concern
		if others := found.Others[m.Concern]; len(others) > 0 {
			previous = others[0]
		} else if m.VersionColumns {
			report("the previous release would stop if it was built with Rocketcycle 0.1.0, which lacks the option version_columns")
		}
		// The migration may not have run yet, so assume that all columns exist.
		e, err := pgtable.Extend(previous, []*pgtable.Model{mine}, func(string) bool { return true })
		if err != nil {
			report("the previous release would stop, because %v", err)
			continue
		}
		for _, c := range m.Columns {
			// The previous release keeps its own type for a column that both define.
			i := e.Position(c.Name)
			if i >= 0 && !fits(e.Columns[i].Type, c.Type) {
				report("the previous release cannot use column %s once its type is %s", c.Name, c.Type)
			}
		}
		if previous.Columns == nil { // the Concern is new, so no older processor has cached an instance
			continue
		}
		// An instance that was cached before the migration lacks the new fields. Its next change would replace whatever a
		// default or an UPDATE has put into their columns.
		filled, err := r.filledColumns(ctx, m, e, len(previous.Columns), found.Columns[pgtable.NameOf(m)])
		if err != nil {
			return nil, err
		}
		for _, name := range filled {
			report("column %s has values that the previous release has not loaded, and would overwrite; "+
				"stop it, and wait until the tables are current, before you start this one", name)
		}
	}
	return reasons, nil
}

// filledColumns returns the columns of e, from the given position on, in which a row differs from an unset field. have
// lists the existing columns.
func (r *releases) filledColumns(ctx context.Context, m rkcyimpl.Mapping, e *pgtable.Extension, from int, have []string) ([]string, error) {
	var names []string
	for _, f := range e.Fields {
		// A transient field has no column, only a key has several, and a message that has gained fields keeps its old one.
		hasNewColumn := len(f.At) == 1 && f.At[0] >= from
		if !hasNewColumn {
			continue
		}
		c := e.Columns[f.At[0]]
		var empty rkcyimpl.Row
		if err := f.Codec.Encode(&empty, nil); err != nil {
			return nil, err
		}
		if !slices.Contains(have, c.Name) { // the migration has not run yet
			continue
		}
		condition := pgtable.Quote(c.Name) + " IS NOT NULL"
		if unset := empty.Values[0].Any(); unset != nil { // a field without presence is stored as its zero value
			condition = pgtable.ReadAs(c, pgtable.Quote(c.Name)) + " <> " + literal(c.Type, unset)
		}
		var filled bool
		err := r.db.QueryRow(ctx, "SELECT EXISTS (SELECT FROM "+pgtable.NameOf(m)+" WHERE "+condition+")").Scan(&filled)
		if err != nil {
			return nil, err
		}
		if filled {
			names = append(names, c.Name)
		}
	}
	return names, nil
}
