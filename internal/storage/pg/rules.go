package pg

import (
	"context"
	"errors"
	"fmt"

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
// the application's migrations create, only fatal rules count: its constraints and triggers are the
// application's own, and a violation becomes a rejected row.
func checkRules(ctx context.Context, t *Target) error {
	broken, err := brokenRules(ctx, t, func(m rkcyimpl.Mapping, rule catalog.Rule) bool {
		return m.Existing || rule.Severity == catalog.Fatal
	})
	if len(broken) > 0 {
		return txn.Errorf(errcode.FailedPrecondition, "postgres: %w\n%w", ErrUnsafeSchema, errors.Join(broken...))
	}
	return err
}

// Warnings describes the indexes and constraints that can make the database reject a row after its transaction has
// committed, and that the user may not expect to. They stop nothing: a process must still start after an administrator
// or a newer release has added an index, and such a row is only set aside.
func Warnings(ctx context.Context, t *Target) ([]string, error) {
	unlimited, err := brokenRules(ctx, t, func(m rkcyimpl.Mapping, rule catalog.Rule) bool {
		return m.Concern != "" && len(rule.Option.GetSizeLimit()) > 0
	})
	if err != nil {
		return nil, err
	}
	warnings, err := t.leftoverWarnings(ctx)
	if err != nil {
		return nil, pgclient.SchemaError(err)
	}
	for _, problem := range unlimited {
		warnings = append(warnings, fmt.Sprintf("%v, or drop the index in a migration; until then, it may reject a long value", problem))
	}
	return warnings, nil
}

// brokenRules returns the problems with the rules that selected accepts.
func brokenRules(ctx context.Context, t *Target, selected func(rkcyimpl.Mapping, catalog.Rule) bool) (broken []error, err error) {
	var names []string
	var uses []catalog.Use
	var declared []*rkcyv1.ConcernOptions
	for _, m := range t.cfg.Mappings {
		desc := m.New().ProtoReflect().Descriptor()
		u := catalog.Use{
			Message: string(desc.Name()), Columns: m.Columns, InsertOnly: m.InsertOnly,
			Labels: map[string][]string{},
		}
		for i := range desc.Fields().Len() {
			for _, c := range pgtype.Described(desc.Fields().Get(i)) {
				u.Labels[c.GetName()] = c.GetLabels()
			}
		}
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
		declared = append(declared, options)
		names, uses = append(names, pgtable.NameOf(m)), append(uses, u)
	}
	tables, err := catalog.Read(ctx, t.pool, names...)
	if err != nil {
		return nil, pgclient.SchemaError(err)
	}
	for i, table := range tables {
		uses[i].Table = table
		if table == nil {
			return nil, fmt.Errorf("postgres: table %s was dropped during the schema check", names[i])
		}
	}
	for i, u := range uses {
		for _, rule := range catalog.Rules(u, uses) {
			if err := rule.Check(u, declared[i]); err != nil && selected(t.cfg.Mappings[i], rule) {
				broken = append(broken, fmt.Errorf("table %s: %w", names[i], err))
			}
		}
	}
	return broken, nil
}
