package pg

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/storage/sink"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Several releases of an application share a database. Each records its models before it writes a row, and extends its
// mappings by the models of the others. Every load and update checks that no model has been recorded since. See
// docs/design/releases.md.

const (
	modelTable = "rkcy_model"

	modelNumber  = `(SELECT COALESCE(max(number), 0) FROM ` + modelTable + `)`
	selectModels = `SELECT model, number FROM ` + modelTable + ` ORDER BY number DESC, concern, hash`
	// modelLock is the advisory lock that makes the numbers commit in ascending order.
	modelLock = 0x726b6379_6d6f646c
	// upsertModels includes the time in the number, so that a restored database does not reuse one.
	upsertModels = `INSERT INTO ` + modelTable + ` (concern, hash, model, number)
SELECT concern, sha256(model), model, greatest(` + modelNumber + ` + 1, (extract(epoch FROM now()) * 1000000)::bigint)
FROM unnest($1::text[], $2::bytea[]) AS u(concern, model) ON CONFLICT (concern, hash) DO UPDATE SET number = EXCLUDED.number`

	// maxRefreshes limits how often one call is repeated because the models have changed.
	maxRefreshes = 3
)

// errModels is wrapped by errors that reading the recorded models again may resolve.
var errModels = errors.New("the models that releases have recorded in table " + modelTable)

// releases is what a database says about the releases that have used it.
type releases struct {
	number int64
	// models lists the models of each Concern, from the latest to the earliest. It omits the program's own, and own
	// holds the Concerns for which those are recorded.
	models map[string][]*model
	own    map[string]bool
	// columns holds the existing columns, by quoted table name.
	columns map[string][]string
}

func readReleases(ctx context.Context, t *Target) (*releases, error) {
	r := &releases{models: map[string][]*model{}, own: map[string]bool{}, columns: map[string][]string{}}
	own, err := t.ownModels()
	if err != nil {
		return nil, err
	}
	rows, err := t.pool.Query(ctx, selectModels)
	if err != nil {
		return nil, err
	}
	var raw []byte
	var number int64
	tables := t.cfg.tableNames()
	if _, err := pgx.ForEachRow(rows, []any{&raw, &number}, func() error {
		m, err := decodeModel(raw)
		if err != nil {
			return txn.Errorf(errcode.Internal, "%w: a row of %s cannot be decoded: %w", sink.ErrPermanent, modelTable, err)
		}
		r.number = max(r.number, number)
		if slices.Equal(raw, own[m.Concern]) {
			r.own[m.Concern] = true
		} else {
			r.models[m.Concern], tables = append(r.models[m.Concern], m), append(tables, m.tableName())
		}
		return nil
	}); err != nil || len(r.models) == 0 {
		return r, err
	}
	if rows, err = t.pool.Query(ctx, readColumns, slices.Compact(slices.Sorted(slices.Values(tables)))); err != nil {
		return nil, err
	}
	var table, column string
	_, err = pgx.ForEachRow(rows, []any{&table, &column, nil, nil, nil}, func() error {
		r.columns[table] = append(r.columns[table], column)
		return nil
	})
	return r, err
}

// encodeModels returns the stored form of each mapping's model, by Concern.
func encodeModels(mappings []storage.Mapping) (models map[string][]byte, err error) {
	models = map[string][]byte{}
	for _, m := range mappings {
		models[m.Concern], err = modelOf(m).encode()
		if err != nil {
			return nil, txn.Errorf(errcode.Internal, "%w: the model of %s cannot be encoded: %w", sink.ErrPermanent, m.Concern, err)
		}
	}
	return models, nil
}

// refreshReleases reads the recorded models, and replaces t.extended.
func refreshReleases(ctx context.Context, t *Target) (*Target, error) {
	r, err := readReleases(ctx, t)
	if err != nil {
		return nil, err
	}
	mappings, used := slices.Clone(t.cfg.Mappings), t.cfg.tableNames()
	for _, concern := range slices.Sorted(maps.Keys(r.models)) {
		latest := r.models[concern][0]
		if name := latest.tableName(); t.tables[concern] == nil && r.columns[name] != nil && !slices.Contains(used, name) {
			mappings, used = append(mappings, emptyMapping(latest)), append(used, name)
		}
	}
	next := &Target{database: t.database, cfg: t.cfg, tables: map[string]*table{}, releases: r, conflicts: map[string]error{}}
	next.cfg.Mappings = nil
	for _, m := range mappings {
		e, err := extend(modelOf(m), r.models[m.Concern], func(column string) bool { return slices.Contains(r.columns[nameOf(m)], column) })
		switch {
		case err != nil:
			next.conflicts[m.Concern] = fmt.Errorf("this program cannot store %s, according to %w: %w", m.Concern, errModels, err)
			continue
		case len(e.fields) > 0:
			m = e.mapping(m)
		default:
			e = nil
		}
		if len(m.KeyColumns()) > 0 { // otherwise a migration has changed the table of another release's Concern
			next.cfg.Mappings, next.tables[m.Concern] = append(next.cfg.Mappings, m), newTable(m)
			next.tables[m.Concern].extension = e
		}
	}
	t.extended.Store(next)
	return next, nil
}

// withReleases calls fn with the Target that also stores the fields and Concerns of other releases. If fn fails because
// that Target is outdated, it is called again with a new one. t must be the result of Open.
func withReleases(ctx context.Context, t *Target, fn func(*Target) error) error {
	current := t.extended.Load()
	for n := 0; ; n++ {
		err := fn(current)
		if err == nil || n == maxRefreshes || !errors.Is(err, errModels) && classify(err) != classSchema {
			return err
		}
		next, readErr := refreshReleases(ctx, t)
		if readErr != nil && errors.Is(err, errModels) {
			return readErr
		}
		if readErr != nil || next.releases.number == current.releases.number &&
			maps.EqualFunc(next.releases.columns, current.releases.columns, slices.Equal) {
			return err
		}
		current = next
	}
}

// checkNumber returns an error if the table of models has changed since t read it.
func checkNumber(t *Target, number int64) error {
	if t.releases == nil || t.releases.number == number {
		return nil
	}
	return txn.Errorf(errcode.Unavailable, "%w have changed; try again", errModels)
}

// queueCheckNumber adds a statement that fails like checkNumber.
func queueCheckNumber(t *Target, work *pgx.Batch) {
	work.Queue("SELECT " + modelNumber).QueryRow(func(row pgx.Row) error {
		var number int64
		if err := row.Scan(&number); err != nil {
			return err
		}
		return checkNumber(t, number)
	})
}

// checkReleases returns an error if the program cannot store one of its Concerns next to the other releases.
func checkReleases(ctx context.Context, t *Target) error {
	extended, err := refreshReleases(ctx, t)
	if err != nil {
		return schemaError(err)
	}
	var errs []error
	for _, m := range t.cfg.Mappings {
		errs = append(errs, extended.conflicts[m.Concern])
	}
	if err := errors.Join(errs...); err != nil {
		return txn.Errorf(errcode.FailedPrecondition, "%w:\n%w", ErrUnsafeSchema, err)
	}
	return nil
}

// ensureRecorded records the program's models, unless it has done so and they are still there. It must precede every write.
func ensureRecorded(ctx context.Context, t *Target) error {
	extended := t.extended.Load()
	if t.recorded.Load() && !slices.ContainsFunc(t.cfg.Mappings, func(m storage.Mapping) bool {
		return !extended.releases.own[m.Concern] && extended.conflicts[m.Concern] == nil
	}) {
		return nil
	}
	err := recordModels(ctx, t, nil)
	t.recorded.Store(err == nil)
	return err
}

// recordModels records the program's models, except for those in skip and those that conflict with another release. Even a
// model that is recorded already gets a new number, because other programs may have read it before its columns existed.
func recordModels(ctx context.Context, t *Target, skip map[string][]string) error {
	extended, err := refreshReleases(ctx, t)
	if err != nil {
		return err
	}
	own, err := t.ownModels()
	if err != nil {
		return err
	}
	var concerns []string
	var models [][]byte
	for concern, raw := range own {
		if skip[concern] == nil && extended.conflicts[concern] == nil {
			concerns, models = append(concerns, concern), append(models, raw)
		}
	}
	work := &pgx.Batch{}
	work.Queue(beginWrite)
	work.Queue("SELECT pg_advisory_xact_lock($1)", int64(modelLock))
	work.Queue(upsertModels, concerns, models)
	work.Queue("COMMIT")
	if err := t.pool.SendBatch(ctx, work).Close(); err != nil {
		return err
	}
	_, err = refreshReleases(ctx, t)
	return err
}

// RecordModels tells the older programs that use the database how this one stores its Concerns. It returns the result of
// Incompatibilities. Those Concerns are recorded only before the program's first write, because that stops the older programs.
func RecordModels(ctx context.Context, t *Target) ([]string, error) {
	reasons, err := incompatibilities(ctx, t)
	if err == nil {
		err = recordModels(ctx, t, reasons)
	}
	if err != nil {
		return nil, fmt.Errorf("postgres: write %s: %w", modelTable, Describe(err))
	}
	return slices.Sorted(slices.Values(slices.Concat(slices.Collect(maps.Values(reasons))...))), nil
}

// Incompatibilities returns the reasons why the previous release could not run next to this program, or after it. It
// changes nothing, and needs no migration, but can check the values of a new column only once that exists.
func Incompatibilities(ctx context.Context, t *Target) ([]string, error) {
	reasons, err := incompatibilities(ctx, t)
	if err != nil {
		return nil, schemaError(err)
	}
	return slices.Sorted(slices.Values(slices.Concat(slices.Collect(maps.Values(reasons))...))), nil
}

// incompatibilities is like Incompatibilities, by Concern.
func incompatibilities(ctx context.Context, t *Target) (map[string][]string, error) {
	r, err := readReleases(ctx, t)
	if err != nil || r.number == 0 {
		return nil, err
	}
	reasons := map[string][]string{}
	for _, m := range t.cfg.Mappings {
		if r.own[m.Concern] {
			continue
		}
		report := func(format string, args ...any) {
			reasons[m.Concern] = append(reasons[m.Concern], m.Concern+": "+fmt.Sprintf(format, args...))
		}
		mine := modelOf(m)
		previous := append(r.models[m.Concern], modelOf(emptyMapping(mine)))[0]
		e, err := extend(previous, []*model{mine}, func(string) bool { return true })
		if err != nil {
			report("the previous release would stop, because %v", err)
			continue
		}
		for _, c := range m.Columns {
			if i := e.position(c.Name); i >= 0 && !fits(e.columns[i].Type, c.Type) {
				report("the previous release cannot use column %s once its type is %s", c.Name, c.Type)
			}
		}
		if previous.Columns == nil { // the Concern is new, so no older processor has cached an instance
			continue
		}
		filled, err := filledColumns(ctx, t, m, e, len(previous.Columns), r.columns[nameOf(m)])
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
func filledColumns(ctx context.Context, t *Target, m storage.Mapping, e *extension, from int, have []string) (names []string, err error) {
	for _, f := range e.fields {
		if len(f.at) != 1 || f.at[0] < from {
			continue
		}
		c := e.columns[f.at[0]]
		unset, err := f.codec.Encode(f.empty())
		if err != nil {
			return nil, err
		}
		if !slices.Contains(have, c.Name) {
			continue
		}
		condition := quote(c.Name) + " IS NOT NULL"
		if unset[0] != nil {
			condition = readAs(c, quote(c.Name)) + " <> " + literal(c.Type, unset[0])
		}
		var filled bool
		if err := t.pool.QueryRow(ctx, "SELECT EXISTS (SELECT FROM "+nameOf(m)+" WHERE "+condition+")").Scan(&filled); err != nil {
			return nil, err
		}
		if filled {
			names = append(names, c.Name)
		}
	}
	return names, nil
}
