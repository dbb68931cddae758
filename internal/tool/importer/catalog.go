package importer

import (
	"context"
	"fmt"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/storage/catalog"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Table is a table to import.
type Table struct {
	*catalog.Table
	// Infinite lists the timestamp columns in which some row holds infinity or -infinity.
	Infinite []string
}

// Read returns descriptions of the named tables, from the database's catalog. Names use SQL syntax,
// such as orders, shop.orders or "Orders". If any tables do not exist, the error lists them.
func Read(ctx context.Context, dsn string, names ...string) ([]Table, error) {
	session, err := pg.OpenSession(ctx, dsn, false)
	if err != nil {
		return nil, err
	}
	defer func() { _ = session.Close(context.WithoutCancel(ctx)) }()
	found, err := session.Tables(ctx, names...)
	if err != nil {
		return nil, err
	}
	var missing []string
	tables := make([]Table, len(found))
	for i, name := range names {
		tables[i].Table = found[i]
		if found[i] == nil {
			missing = append(missing, name)
		}
	}
	if len(missing) > 0 {
		return nil, txn.Errorf(errcode.NotFound, "table %s not found; use schema.table if it is not on the search path, "+
			"and \"Table\" if its name has uppercase letters", strings.Join(missing, ", "))
	}
	for i := range tables {
		if err := infinite(ctx, session, &tables[i]); err != nil {
			return nil, err
		}
	}
	return tables, nil
}

// infinite sets Table.Infinite by scanning the table's timestamp columns. Infinite values do not
// fit in a google.protobuf.Timestamp, so such columns need string fields.
func infinite(ctx context.Context, session *pg.Session, t *Table) error {
	var finite []string
	var at []int
	for i, c := range t.Columns {
		// isfinite does not take arrays, and an array of timestamps gets no field anyway.
		if strings.HasPrefix(c.Type, "timestamp") && !strings.HasSuffix(c.Type, "[]") {
			finite, at = append(finite, fmt.Sprintf("coalesce(bool_or(NOT isfinite(%s)), false)", quote(c.Name))), append(at, i)
		}
	}
	if len(at) == 0 || !t.IsTable() {
		return nil
	}
	rows, err := ask(ctx, session, fmt.Sprintf("SELECT %s FROM %s.%s", strings.Join(finite, ", "), quote(t.Schema), quote(t.Name)))
	if err != nil {
		return err
	}
	for k, i := range at {
		if *rows[0][k] == "t" {
			t.Infinite = append(t.Infinite, t.Columns[i].Name)
		}
	}
	return nil
}

func ask(ctx context.Context, session *pg.Session, sql string) ([][]*string, error) {
	answers, err := session.Exec(ctx, sql, 10_000)
	if err != nil {
		return nil, err
	}
	return answers[0].Rows, nil
}

func quote(name string) string { return `"` + strings.ReplaceAll(name, `"`, `""`) + `"` }
