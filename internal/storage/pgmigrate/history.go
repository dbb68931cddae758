package pgmigrate

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"testing/fstest"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/pressly/goose/v3"
	"github.com/pressly/goose/v3/database"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// ErrDiverged is wrapped by the error for a database that has applied other migrations than those in the files.
var ErrDiverged = errors.New("the database and the migration files differ")

// migrationHistory is a set of migration files, and the table that records which of them have been applied.
//
// goose records only numbers, but two branches of a project give the same number to different migrations. This store
// adds the name and the checksum, in the same statement.
type migrationHistory struct {
	database.StoreExtender
	provider *goose.Provider // nil if there are no files
	files    map[int64]migrationFile
	review   *review // nil unless the migrations are reviewed
}

// migrationFile is a migration that a program has.
type migrationFile struct {
	number     int64
	name, text string
}

// Numbers returns the number of each migration in files, which may be nil, by name. It ignores the files whose names
// do not begin with a digit, such as those of editors.
func Numbers(files fs.FS) (map[string]int64, error) {
	numbers := map[string]int64{}
	if files == nil {
		return numbers, nil
	}
	names, err := fs.Glob(files, "[0-9]*.sql")
	for _, name := range names {
		numbers[name], err = goose.NumericComponent(name)
		if err != nil { // goose would skip the file silently
			return nil, txn.Errorf(errcode.FailedPrecondition, "the migration %s needs a name such as 00001_name.sql: %w", name, err)
		}
	}
	return numbers, err
}

// upSection returns the part of the file that Up runs.
func upSection(text string) string { return downSection.Split(text, 2)[0] }

// Checksum identifies the statements that Up runs. It ignores comments and spacing.
func Checksum(text string) string {
	sum := sha256.New()
	for rest := upSection(text); rest != ""; {
		token := pgclient.NextToken(rest)
		if !pgclient.IsBlank(token) {
			sum.Write([]byte(token + "\x00"))
		}
		rest = rest[len(token):]
	}
	return hex.EncodeToString(sum.Sum(nil))
}

// newMigrationHistory reads the migrations in files, which may be nil.
func newMigrationHistory(db *sql.DB, table string, files fs.FS) (*migrationHistory, error) {
	store, err := database.NewStore(database.DialectPostgres, table)
	if err != nil {
		return nil, err
	}
	h := &migrationHistory{files: map[int64]migrationFile{}}
	h.StoreExtender = store.(database.StoreExtender)
	numbers, err := Numbers(files)
	if err != nil || len(numbers) == 0 {
		return h, err
	}
	texts := fstest.MapFS{} // goose cannot parse a file that has a byte order mark
	for name, number := range numbers {
		data, err := fs.ReadFile(files, name)
		if err != nil {
			return nil, err
		}
		text := reload.Text(data)
		texts[name] = &fstest.MapFile{Data: text}
		h.files[number] = migrationFile{number, name, string(text)}
	}
	h.provider, err = goose.NewProvider(goose.DialectCustom, db, texts, goose.WithStore(h), goose.WithDisableGlobalRegistry(true))
	return h, err
}

// CreateVersionTable implements database.Store.
func (h *migrationHistory) CreateVersionTable(ctx context.Context, db database.DBTxConn) error {
	if err := h.StoreExtender.CreateVersionTable(ctx, db); err != nil {
		return err
	}
	_, err := db.ExecContext(ctx, "ALTER TABLE "+h.Tablename()+" ADD name text NOT NULL, ADD checksum text NOT NULL")
	return err
}

// Insert implements database.Store.
func (h *migrationHistory) Insert(ctx context.Context, db database.DBTxConn, request database.InsertRequest) error {
	if err := h.review.finish(ctx); err != nil {
		return err
	}
	file := h.files[request.Version]
	_, err := db.ExecContext(ctx, "INSERT INTO "+h.Tablename()+" (version_id, is_applied, name, checksum) VALUES ($1, true, $2, $3)",
		request.Version, file.name, Checksum(file.text))
	if err == nil {
		h.review.applied(request.Version)
	}
	return err
}

// compare returns the files that the database has not applied, in order, and the applied migrations that follow the
// last file, as after the rollback of a release. It does not modify the database.
//
// A file stands for all migrations after the previous file, up to its own number. If the database has applied any of
// them, compare fails unless the file is equivalent to those.
func (h *migrationHistory) compare(
	ctx context.Context, pool *pgxpool.Pool,
) (pending []migrationFile, later []appliedMigration, err error) {
	if later, err = h.applied(ctx, pool); err != nil {
		return nil, nil, err
	}
	numbers := slices.Sorted(maps.Keys(h.files))
	beyond := slices.DeleteFunc(slices.Clone(later), func(a appliedMigration) bool {
		return len(numbers) > 0 && a.Number <= numbers[len(numbers)-1]
	})
	for _, number := range numbers {
		n := 0
		for n < len(later) && later[n].Number <= number {
			n++
		}
		switch file := h.files[number]; {
		case n > 0:
			if err := file.checkEquivalent(later[:n], beyond); err != nil {
				return nil, nil, err
			}
		case len(later) > 0:
			return nil, nil, txn.Errorf(errcode.FailedPrecondition,
				"%w: the database lacks %s, but has applied %s. If that file is new, give it a number after the last one",
				ErrDiverged, file.name, appliedNames(later))
		default:
			pending = append(pending, file)
		}
		later = later[n:]
	}
	return pending, later, nil
}

// checkEquivalent returns an error unless f has the statements of the applied migrations, or declares that it replaces
// them. The declaration is a comment, so it reaches every database and every restored backup with the program.
// beyond lists the applied migrations that follow the program's last file.
func (f migrationFile) checkEquivalent(applied, beyond []appliedMigration) error {
	checksum, last := Checksum(f.text), applied[len(applied)-1]
	if last.Number < f.number {
		return txn.Errorf(errcode.FailedPrecondition,
			"%w: the database has applied %s, which this program lacks, but not migration %d. Restore what is missing. "+
				"If it was squashed into %s, first migrate this database with a program that has the separate files",
			ErrDiverged, appliedNames(applied), f.number, f.name)
	}
	if last.Checksum == checksum { // the file is unchanged, so it replaces nothing
		return checkNoneLacking(applied[:len(applied)-1])
	}
	// The digest covers both sides, so it holds neither for the migrations of another branch nor after another edit.
	digest := sha256.New()
	digest.Write([]byte(checksum))
	for _, a := range applied {
		digest.Write([]byte(a.Checksum))
	}
	declaration := fmt.Sprintf("-- Replaces %x", digest.Sum(nil)[:8])
	if strings.Contains(f.text, declaration) {
		return nil
	}
	// If f has absorbed later migrations, its declaration would make the databases that lack those skip them.
	if err := checkNoneLacking(beyond); err != nil {
		return fmt.Errorf("%s has changed, and %w", f.name, err)
	}
	return txn.Errorf(errcode.FailedPrecondition,
		"%w: the statements in %s are not those that were applied as %s. Restore what was applied, and make any change in a "+
			"new migration. %s. If the effect is the same, add this line to the file: %s",
		ErrDiverged, f.name, appliedNames(applied), squashRule, declaration)
}

// squashRule is part of the errors that a squashed file with another number can cause.
const squashRule = "A file that squashes several migrations needs the number of the last one"

// checkNoneLacking returns an error if there are applied migrations that no file stands for.
func checkNoneLacking(lacking []appliedMigration) error {
	if len(lacking) == 0 {
		return nil
	}
	return txn.Errorf(errcode.FailedPrecondition,
		"%w: the database has applied %s, which this program lacks. If the project has that file, rebuild the program. "+
			"Restore what is missing otherwise, perhaps from another branch. %s",
		ErrDiverged, appliedNames(lacking), squashRule)
}

func appliedNames(applied []appliedMigration) string {
	var names []string
	for _, a := range applied {
		names = append(names, a.Name)
	}
	return strings.Join(names, ", ")
}

type appliedMigration struct {
	Number         int64
	Name, Checksum string
}

func (h *migrationHistory) applied(ctx context.Context, pool *pgxpool.Pool) ([]appliedMigration, error) {
	var exists bool
	if err := pool.QueryRow(ctx, "SELECT to_regclass($1) IS NOT NULL", h.Tablename()).Scan(&exists); err != nil || !exists {
		return nil, err
	}
	// goose inserts the number 0 when it creates the table.
	rows, err := pool.Query(ctx, "SELECT version_id, name, checksum FROM "+h.Tablename()+" WHERE version_id > 0 ORDER BY 1")
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowToStructByPos[appliedMigration])
}
