package upgrade

import (
	"bytes"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/rocketcycle/rocketcycle/test/internal/release"
)

var migrationName = regexp.MustCompile(`/\d+_[^/]*\.sql(\.tmpl)?$`)

// editedMigrations returns the migrations in before that after lacks, or has with another text.
func editedMigrations(t testing.TB, before, after fs.FS) (edited []string) {
	t.Helper()
	names := findFiles(t, before, func(name string) bool {
		forTests := strings.HasPrefix(name, "test/") || strings.Contains(name, "/testdata/")
		return migrationName.MatchString(name) && !forTests
	})
	if len(names) == 0 {
		t.Fatal("found no migration")
	}
	for _, name := range names {
		old, err := fs.ReadFile(before, name)
		check(t, err)
		if current, err := fs.ReadFile(after, name); err != nil || !bytes.Equal(old, current) {
			edited = append(edited, name)
		}
	}
	return edited
}

// A database that has applied a migration refuses a program in which it differs. This covers the migrations of the
// platform, of the examples and of the templates.
func TestMigrationsRemain(t *testing.T) {
	eachRelease(t, func(t *testing.T, r release.Release) {
		for _, name := range editedMigrations(t, os.DirFS(r.Source(t)), os.DirFS(release.Checkout(t))) {
			t.Errorf("%s differs from release %s; restore it, and make the change in a new migration", name, r.Version)
		}
	})
}

func TestEditedMigrationsAreFound(t *testing.T) {
	table, other := &fstest.MapFile{Data: []byte("CREATE TABLE a ()")}, &fstest.MapFile{Data: []byte("CREATE TABLE b ()")}
	before := fstest.MapFS{"db/1_kept.sql": table, "db/2_edited.sql.tmpl": table, "db/3_removed.sql": table, "db/audit.sql": table}
	after := fstest.MapFS{"db/1_kept.sql": table, "db/2_edited.sql.tmpl": other, "db/4_added.sql": table, "db/audit.sql": other}
	want := []string{"db/2_edited.sql.tmpl", "db/3_removed.sql"}
	if got := editedMigrations(t, before, after); !slices.Equal(got, want) {
		t.Errorf("found %q, want %q", got, want)
	}
}
