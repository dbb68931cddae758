package importer

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// listTables lists the tables on the search path, except for partitions and the tables of PostgreSQL, of its
// extensions and of the platform.
const listTables = `SELECT c.oid::regclass::text FROM pg_class c
WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND pg_table_is_visible(c.oid) AND c.relnamespace <> 'pg_catalog'::regnamespace
AND NOT starts_with(c.relname, 'rkcy_') AND NOT EXISTS
    (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e')
ORDER BY c.relname`

// read reads the named tables, and checks c.Choices against them.
func (c Config) read(ctx context.Context, names []string) ([]Table, error) {
	tables, err := Read(ctx, c.DSN, names...)
	if err != nil {
		return nil, err
	}
	return tables, c.check(tables)
}

// Select returns the messages for c.Tables. If that is empty, it returns the messages for all tables on the search
// path that can be imported, and the reasons why the others cannot.
func (c Config) Select(ctx context.Context) (messages []Message, skipped []string, err error) {
	names := c.Tables
	if len(names) == 0 {
		if names, err = tableNames(ctx, c.DSN); err != nil {
			return nil, nil, err
		}
	}
	tables, err := c.read(ctx, names)
	if err != nil {
		return nil, nil, err
	}
	messages = Decide(tables, c.Choices)
	// Tables that the user has named are never skipped. Skipping a table may rule out the tables that refer to it, so the
	// rest is decided again.
	for len(c.Tables) == 0 && len(refusals(messages)) > 0 {
		skipped = append(skipped, refusals(messages)...)
		tables = nil
		for _, m := range messages {
			if len(m.Refused) == 0 {
				tables = append(tables, m.Table)
			}
		}
		messages = Decide(tables, c.Choices)
	}
	if len(messages) == 0 {
		return nil, nil, refuse("no table can be imported as it is\n\t%s", strings.Join(skipped, "\n\t"))
	}
	return messages, skipped, nil
}

// refusals returns the reasons why tables cannot be imported, each with the name of its table.
func refusals(messages []Message) (all []string) {
	for _, m := range messages {
		for _, why := range m.Refused {
			all = append(all, m.Table.Name+": "+why)
		}
	}
	return all
}

// tableNames returns the result of listTables, or an error if that is empty.
func tableNames(ctx context.Context, dsn string) (names []string, err error) {
	session, err := pg.OpenSession(ctx, dsn, false)
	if err != nil {
		return nil, err
	}
	defer func() { _ = session.Close(context.WithoutCancel(ctx)) }()
	rows, err := ask(ctx, session, listTables)
	if err != nil {
		return nil, err
	}
	if len(rows) == 0 {
		return nil, refuse("the database has no table on its search path; name the tables with --table SCHEMA.TABLE")
	}
	for _, row := range rows {
		names = append(names, *row[0])
	}
	return names, nil
}

// Draft returns the migration that a database needs for a result of Config.File, or "" if it needs none.
func Draft(ctx context.Context, dsn string, file compile.File) (migration string, err error) {
	var concerns []Mapped
	err = inTempDir(file, func(dir string) (err error) {
		concerns, err = Load(ctx, dir, filepath.Join(dir, file.Name))
		return err
	})
	if err != nil {
		return "", err
	}
	mappings := mappingsOf(concerns)
	for _, m := range concerns {
		for _, values := range m.Values {
			mappings = append(mappings, storageapi.UniqueMapping(values, &rkcyimpl.IndexSource{Of: m.Mapping}))
		}
	}
	target, err := pg.Open(pg.Config{DSN: dsn, Mappings: mappings})
	if err != nil {
		return "", err
	}
	defer target.Close()
	return target.Draft(ctx)
}

func mappingsOf(concerns []Mapped) (mappings []rkcyimpl.Mapping) {
	for _, m := range concerns {
		mappings = append(mappings, m.Mapping)
	}
	return mappings
}

// inTempDir calls fn with a temporary directory that contains file.
func inTempDir(file compile.File, fn func(dir string) error) error {
	dir, err := os.MkdirTemp("", "rkcy-import-")
	if err != nil {
		return err
	}
	if err = compile.Write(dir, []compile.File{file}); err == nil {
		err = fn(dir)
	}
	return errors.Join(err, os.RemoveAll(dir))
}
