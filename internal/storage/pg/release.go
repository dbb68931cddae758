package pg

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Several releases of an application share a database. Each records its models before it writes a row, and extends its
// mappings by the models of the others. Every load and update checks that no model has been recorded since. See
// docs/design/releases.md.

const (
	selectModels = `SELECT model, number FROM ` + pgtable.ModelTable + ` ORDER BY number DESC, concern, hash`
	// modelLock is the advisory lock that makes the numbers commit in ascending order.
	modelLock = 0x726b6379_6d6f646c
	// upsertModels includes the time in the number, so that a restored database does not reuse one.
	upsertModels = `INSERT INTO ` + pgtable.ModelTable + ` (concern, hash, model, number)
SELECT concern, sha256(model), model, greatest(` + pgtable.ModelNumber + ` + 1, (extract(epoch FROM now()) * 1000000)::bigint)
FROM unnest($1::text[], $2::bytea[]) AS u(concern, model) ON CONFLICT (concern, hash) DO UPDATE SET number = EXCLUDED.number`

	// maxRefreshes limits how often one call is repeated because the models have changed.
	maxRefreshes = 3
)

// releases keeps a program's tables in step with the models in the database. It is safe for concurrent use.
type releases struct {
	db *pgxpool.Pool
	// own holds the tables as the program defines them, and ownModels returns their encoded models, by Concern.
	own        *pgtable.Set
	ownModels  func() (map[string][]byte, error)
	signatures []Signature
	// extended adds the fields and Concerns of other releases to own. Concurrent refreshes can leave an outdated set
	// here. That is harmless, because each use checks the set's number.
	extended atomic.Pointer[pgtable.Set]
	// recorded is true once this process has recorded its models.
	recorded atomic.Bool
}

func newReleases(db *pgxpool.Pool, mappings []rkcyimpl.Mapping, signatures []Signature) *releases {
	r := &releases{db: db, signatures: signatures, own: pgtable.NewSet(nil)}
	r.ownModels = sync.OnceValues(func() (map[string][]byte, error) { return encodeModels(mappings) })
	for _, m := range mappings {
		r.own.Add(m, nil)
	}
	// Open does not connect, so assume that no model is recorded. If one is, the first use fails its check, and reads them.
	r.extended.Store(&pgtable.Set{Mappings: mappings, Tables: r.own.Tables, Basis: &pgtable.RecordedModels{}})
	return r
}

// encodeModels returns the stored form of each mapping's model, by Concern.
func encodeModels(mappings []rkcyimpl.Mapping) (models map[string][]byte, err error) {
	models = map[string][]byte{}
	for _, m := range mappings {
		models[m.Concern], err = pgtable.ModelOf(m).Encode()
		if err != nil {
			return nil, txn.Errorf(errcode.Internal, "%w: the model of %s cannot be encoded: %w", storageapi.ErrPermanent, m.Concern, err)
		}
	}
	return models, nil
}

// read reads the recorded models.
func (r *releases) read(ctx context.Context) (*pgtable.RecordedModels, error) {
	own, err := r.ownModels()
	if err != nil {
		return nil, err
	}
	rows, err := r.db.Query(ctx, selectModels)
	if err != nil {
		return nil, err
	}
	found := &pgtable.RecordedModels{Others: map[string][]*pgtable.Model{}, Own: map[string]bool{}, Columns: map[string][]string{}}
	tables := tableNames(r.own.Mappings)
	var raw []byte
	var number int64
	_, err = pgx.ForEachRow(rows, []any{&raw, &number}, func() error {
		m, err := pgtable.DecodeModel(raw)
		if err != nil { // skipping the model would silently drop its fields
			return txn.Errorf(errcode.Internal, "%w: a row of %s cannot be decoded: %w", storageapi.ErrPermanent, pgtable.ModelTable, err)
		}
		found.Number = max(found.Number, number)
		// The encoding is deterministic, so releases that agree on a Concern share its model.
		if slices.Equal(raw, own[m.Concern]) {
			found.Own[m.Concern] = true
			return nil
		}
		found.Others[m.Concern] = append(found.Others[m.Concern], m)
		tables = append(tables, m.TableName())
		return nil
	})
	if err != nil || len(found.Others) == 0 {
		return found, err
	}
	// Models are never deleted, so one may name columns and tables that a migration has since dropped.
	slices.Sort(tables)
	rows, err = r.db.Query(ctx, readColumns, slices.Compact(tables))
	if err != nil {
		return nil, err
	}
	var table, column string
	_, err = pgx.ForEachRow(rows, []any{&table, &column, nil, nil, nil}, func() error {
		found.Columns[table] = append(found.Columns[table], column)
		return nil
	})
	return found, err
}

// refresh reads the recorded models, and replaces r.extended.
func (r *releases) refresh(ctx context.Context) (*pgtable.Set, error) {
	found, err := r.read(ctx)
	if err != nil {
		return nil, err
	}
	set := pgtable.NewSet(found)
	for _, m := range slices.Concat(r.own.Mappings, r.otherConcerns(found)) {
		exists := func(column string) bool { return slices.Contains(found.Columns[pgtable.NameOf(m)], column) }
		e, err := pgtable.Extend(pgtable.ModelOf(m), found.Others[m.Concern], exists)
		if err == nil && r.own.Tables[m.Concern] != nil { // the Concerns of other releases have no message to compare
			if problems := misread(found, m); len(problems) > 0 {
				err = errors.New(strings.Join(problems, "\n"))
			}
		}
		switch {
		case err != nil:
			// Only the calls that need this Concern fail. The other Concerns can still be loaded.
			set.Conflicts[m.Concern] = fmt.Errorf("this program cannot store %s, according to %w: %w", m.Concern, pgtable.ErrModels, err)
			continue
		case len(e.Fields) > 0:
			m = e.Mapping(m)
		default:
			e = nil // nothing is added, so the program's own encoding suffices
		}
		// Another release's Concern has no key if a migration has dropped or renamed that column. No statement could
		// then address its rows.
		if len(m.KeyColumns()) > 0 {
			set.Add(m, e)
		}
	}
	r.extended.Store(set)
	return set, nil
}

// otherConcerns returns empty mappings for the Concerns that only other releases define. After a rollback, the log
// may still have their changes, and a storage worker cannot skip a part of a transaction.
func (r *releases) otherConcerns(found *pgtable.RecordedModels) (mappings []rkcyimpl.Mapping) {
	used := tableNames(r.own.Mappings)
	for _, concern := range slices.Sorted(maps.Keys(found.Others)) {
		latest := found.Others[concern][0]
		table := latest.TableName()
		defined := r.own.Tables[concern] != nil
		dropped := found.Columns[table] == nil
		taken := slices.Contains(used, table) // for example, because the Concern was renamed and has kept its table
		if defined || dropped || taken {
			continue
		}
		mappings = append(mappings, pgtable.EmptyMapping(latest))
		used = append(used, table)
	}
	return mappings
}

// with calls fn with the extended tables. If fn fails because they are outdated, it is called again with new ones.
func (r *releases) with(ctx context.Context, fn func(*pgtable.Set) error) error {
	set := r.extended.Load()
	for refreshes := 0; ; refreshes++ {
		err := fn(set)
		if err == nil || refreshes == maxRefreshes {
			return err
		}
		blamesModels := errors.Is(err, pgtable.ErrModels)
		// A migration can drop another release's column without recording a model. Only the failing statement shows that.
		blamesSchema := pgclient.Classify(err) == pgclient.ClassSchema
		if !blamesModels && !blamesSchema {
			return err
		}
		next, readErr := r.refresh(ctx)
		switch {
		case readErr != nil && blamesModels:
			// err may call a Concern or a field unknown, which is permanent, although the unread models define it.
			return readErr
		case readErr != nil:
			return err // it says what is wrong with the schema, which may be why the read has failed too
		}
		sameModels := next.Basis.Number == set.Basis.Number
		sameColumns := maps.EqualFunc(next.Basis.Columns, set.Basis.Columns, slices.Equal)
		if sameModels && sameColumns { // fn would fail in the same way
			return err
		}
		set = next
	}
}

// write is like with for a function that writes rows. It first records the program's models, so that no other release
// can load a row without knowing its columns.
func (r *releases) write(ctx context.Context, fn func(*pgtable.Set) error) error {
	err := r.with(ctx, func(*pgtable.Set) error {
		if err := r.ensureRecorded(ctx); err != nil {
			return pgtable.ApplyError(err)
		}
		return fn(r.extended.Load()) // recording changes the number, which outdates the argument
	})
	// The program may have started before its migration. Other programs have then ignored its fields, for lack of their
	// columns, and will look again only if the models are recorded again.
	if pgclient.Classify(err) == pgclient.ClassSchema {
		r.recorded.Store(false)
	}
	return err
}

// check returns an error if the program cannot store one of its Concerns next to the other releases.
func (r *releases) check(ctx context.Context) error {
	set, err := r.refresh(ctx)
	if err != nil {
		return pgclient.SchemaError(err)
	}
	var errs []error
	for _, m := range r.own.Mappings { // another release's Concern matters only once the log has a change of it
		errs = append(errs, set.Conflicts[m.Concern])
	}
	if err := errors.Join(errs...); err != nil {
		return txn.Errorf(errcode.FailedPrecondition, "%w:\n%w", ErrUnsafeSchema, err)
	}
	return nil
}

// ensureRecorded records the program's models, unless it has done so and they are still there.
func (r *releases) ensureRecorded(ctx context.Context) error {
	set := r.extended.Load()
	// A restored backup may lack them. A model with a conflict is never recorded, so it does not count as missing.
	missing := slices.ContainsFunc(r.own.Mappings, func(m rkcyimpl.Mapping) bool {
		return !set.Basis.Own[m.Concern] && set.Conflicts[m.Concern] == nil
	})
	if r.recorded.Load() && !missing {
		return nil
	}
	err := r.record(ctx, nil)
	if err == nil {
		err = recordSignatures(ctx, r.db, r.signatures, false)
	}
	r.recorded.Store(err == nil)
	return err
}

// record records the program's models, except for those of the Concerns in skip. Even a model that is recorded already
// gets a new number, because other programs may have read it before its columns existed.
func (r *releases) record(ctx context.Context, skip incompatibilities) error {
	set, err := r.refresh(ctx)
	if err != nil {
		return err
	}
	own, err := r.ownModels()
	if err != nil {
		return err
	}
	var concerns []string
	var models [][]byte
	for concern, raw := range own {
		// This program writes no row of a Concern with a conflict, and its model could stop the release that does.
		if skip[concern] != nil || set.Conflicts[concern] != nil {
			continue
		}
		concerns = append(concerns, concern)
		models = append(models, raw)
	}
	work := &pgx.Batch{}
	work.Queue(beginWrite)
	// Readers check only the highest number, so they would miss a lower one that committed later.
	work.Queue("SELECT pg_advisory_xact_lock($1)", int64(modelLock))
	work.Queue(upsertModels, concerns, models)
	work.Queue("COMMIT")
	if err := r.db.SendBatch(ctx, work).Close(); err != nil {
		return err
	}
	_, err = r.refresh(ctx) // the new number has outdated this program's tables too
	return err
}
