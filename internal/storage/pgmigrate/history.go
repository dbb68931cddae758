package pgmigrate

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"encoding/hex"
	"errors"
	"io/fs"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/pressly/goose/v3"
	"github.com/pressly/goose/v3/database"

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
}

type migrationFile struct{ name, text string }

// upSection returns the part of the file that Up runs.
func upSection(text string) string { return downSection.Split(text, 2)[0] }

// Checksum identifies the statements that Up runs. It ignores comments, spacing and line endings.
func Checksum(text string) string {
	sum := sha256.New()
	for rest := strings.ReplaceAll(upSection(text), "\r\n", "\n"); rest != ""; {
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
	h.StoreExtender = store.(database.StoreExtender) //nolint:forcetypeassert // goose's own store has all methods
	h.provider, err = goose.NewProvider(goose.DialectCustom, db, files, goose.WithStore(h), goose.WithDisableGlobalRegistry(true))
	if errors.Is(err, goose.ErrNoMigrations) {
		return h, nil
	}
	if err != nil {
		return nil, err
	}
	for _, source := range h.provider.ListSources() {
		text, err := fs.ReadFile(files, source.Path)
		if err != nil {
			return nil, err
		}
		h.files[source.Version] = migrationFile{source.Path, string(text)}
	}
	return h, nil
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
	file := h.files[request.Version]
	_, err := db.ExecContext(ctx, "INSERT INTO "+h.Tablename()+" (version_id, is_applied, name, checksum) VALUES ($1, true, $2, $3)",
		request.Version, file.name, Checksum(file.text))
	return err
}

// compare returns the files that the database has not applied, in order, and the names of the applied migrations that
// have no file, as after the rollback of a release. It fails if a file differs from what was applied under its number.
// It does not modify the database.
func (h *migrationHistory) compare(ctx context.Context, pool *pgxpool.Pool) (pending []migrationFile, unknown []string, err error) {
	applied, err := h.applied(ctx, pool)
	if err != nil {
		return nil, nil, err
	}
	left := maps.Clone(h.files)
	for _, a := range applied {
		file, known := h.files[a.Number]
		if !known {
			unknown = append(unknown, a.Name)
		} else if Checksum(file.text) != a.Checksum {
			return nil, nil, txn.Errorf(errcode.FailedPrecondition,
				"%w: the statements in %s are not those that were applied as %s. Restore that file, and make the change in a new "+
					"migration. If both have the same effect, run: UPDATE %s SET checksum = '%s' WHERE version_id = %d",
				ErrDiverged, file.name, a.Name, h.Tablename(), Checksum(file.text), a.Number)
		}
		delete(left, a.Number)
	}
	for _, number := range slices.Sorted(maps.Keys(left)) {
		pending = append(pending, left[number])
	}
	return pending, unknown, nil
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
