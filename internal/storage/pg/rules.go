package pg

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/catalog"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ErrUnsafeSchema is wrapped by the error for tables that have all required columns, but also a feature
// that could reject, change or hide a committed row. The error names a remedy for each feature.
var ErrUnsafeSchema = errors.New("the tables have features that the application does not allow for")

// Tables describes the named tables; see catalog.Read.
func (s *Session) Tables(ctx context.Context, names ...string) ([]*catalog.Table, error) {
	tables, err := catalog.Read(ctx, s.conn, names...)
	if err != nil {
		return nil, pgclient.StatementError(pgclient.Describe(err))
	}
	return tables, nil
}

// checkRules compares the rules of the mapped tables with the options of their Concerns. For a table that
// the application's migrations create, only fatal rules count: a process must still start after an administrator or a
// newer release has added a constraint. Migrate refuses new ones, and Warnings reports the others.
func checkRules(ctx context.Context, t *Target) error {
	all, err := t.brokenRules(ctx)
	var errs []error
	for _, b := range all {
		if b.existing || b.rule.Severity == catalog.Fatal {
			errs = append(errs, b.problem)
		}
	}
	if len(errs) > 0 {
		return txn.Errorf(errcode.FailedPrecondition, "postgres: %w\n%w", ErrUnsafeSchema, errors.Join(errs...))
	}
	return err
}

// Warnings describes the indexes, constraints and triggers that can make the database reject a row after its transaction
// has committed, and that the model neither enforces nor accepts. They stop nothing, and such a row is only set aside.
func Warnings(ctx context.Context, t *Target) ([]string, error) {
	all, err := t.brokenRules(ctx)
	if err != nil {
		return nil, err
	}
	warnings, err := t.leftoverWarnings(ctx)
	if err != nil {
		return nil, pgclient.SchemaError(err)
	}
	for _, b := range all {
		switch {
		case len(b.rule.Option.GetSizeLimit()) > 0:
			warnings = append(warnings,
				fmt.Sprintf("%v, or drop the index in a migration; until then, it may reject a long value", b.problem))
		case b.constraint:
			warnings = append(warnings, fmt.Sprintf("%v; until then, it may reject a committed row", b.problem))
		}
	}
	return warnings, nil
}

// brokenRule is a rule of a table that the options of its Concern neither enforce nor accept.
type brokenRule struct {
	rule    catalog.Rule
	problem error
	// existing is that of the table's mapping, and constraint is the result of catalog.Rule.IsConstraint.
	existing, constraint bool
}

// mappedTables returns the quoted name of each mapping's table.
func mappedTables(mappings []rkcyimpl.Mapping) (names []string) {
	for _, m := range mappings {
		names = append(names, pgtable.NameOf(m))
	}
	return names
}

// brokenRules returns the broken rules of all mapped tables, which must exist.
func (t *Target) brokenRules(ctx context.Context) ([]brokenRule, error) {
	names := mappedTables(t.cfg.Mappings)
	tables, err := catalog.Read(ctx, t.pool, names...)
	if err != nil {
		return nil, pgclient.SchemaError(err)
	}
	if i := slices.Index(tables, nil); i >= 0 {
		return nil, fmt.Errorf("postgres: table %s was dropped during the schema check", names[i])
	}
	return brokenRulesOf(t.cfg.Mappings, tables), nil
}

// brokenRulesOf compares each mapping with the table at the same index. It skips the tables that are nil.
func brokenRulesOf(mappings []rkcyimpl.Mapping, tables []*catalog.Table) (broken []brokenRule) {
	var present []rkcyimpl.Mapping
	var uses []catalog.Use
	for i, m := range mappings {
		if tables[i] != nil {
			present, uses = append(present, m), append(uses, useOf(m, tables[i]))
		}
	}
	for i, u := range uses {
		m, declared := present[i], declaredOptions(present[i])
		for _, rule := range catalog.Rules(u, uses) {
			if !m.Existing && len(rule.Option.GetForeignKey()) > 0 { // only an imported table can have that option
				rule.Severity = catalog.Acceptable
				rule.Problem += " is checked only after the commit"
				rule.Remedy = "replace it with the option refers_to"
			}
			if err := rule.Check(u, declared); err != nil {
				broken = append(broken, brokenRule{
					rule: rule, problem: fmt.Errorf("table %s: %w", pgtable.NameOf(m), err),
					existing: m.Existing, constraint: rule.IsConstraint(u),
				})
			}
		}
	}
	return broken
}

func useOf(m rkcyimpl.Mapping, table *catalog.Table) catalog.Use {
	desc := m.New().ProtoReflect().Descriptor()
	u := catalog.Use{
		Table: table, Message: string(desc.Name()), Columns: m.Columns, InsertOnly: m.InsertOnly,
		Labels: map[string][]string{},
	}
	for i := range desc.Fields().Len() {
		for _, c := range pgtype.Described(desc.Fields().Get(i)) {
			u.Labels[c.GetName()] = c.GetLabels()
		}
	}
	return u
}

// declaredOptions returns the options of a mapping's Concern, including those that follow from other options.
func declaredOptions(m rkcyimpl.Mapping) *rkcyv1.ConcernOptions {
	desc := m.New().ProtoReflect().Descriptor()
	options := &rkcyv1.ConcernOptions{}
	if own, _ := proto.GetExtension(desc.Options(), rkcyv1.E_Concern).(*rkcyv1.ConcernOptions); own != nil {
		options = proto.CloneOf(own)
	}
	for i := range desc.Fields().Len() {
		fd := desc.Fields().Get(i)
		if field, _ := proto.GetExtension(fd.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions); field.GetUnique() {
			options.Unique = append(options.Unique, pgtype.UniqueShorthand(fd))
		}
	}
	options.SizeLimit = pgtype.SizeLimits(desc)
	return options
}
