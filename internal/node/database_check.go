package node

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// maxRejectedShown limits the number of rows that RejectedRowsText lists.
	maxRejectedShown = 3
	// databaseTimeout bounds the queries of a databaseCheck.
	databaseTimeout = 3 * time.Second
)

// RejectedRowsText describes the first few rows that a storage target has rejected. It returns ""
// if there are none.
func RejectedRowsText(target string, rows []storageapi.RejectedRow) string {
	if len(rows) == 0 {
		return ""
	}
	var names []string
	for _, p := range rows[:min(maxRejectedShown, len(rows))] {
		names = append(names, pgclient.Redact(p.String()))
	}
	if more := len(rows) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	return fmt.Sprintf("storage target %s has rejected rows: %s", target, strings.Join(names, "; "))
}

// databaseCheck finds the problems of one storage target.
type databaseCheck struct {
	app     Application
	name    string
	db      Target
	primary bool
	// deep adds the checks of the tables.
	deep     bool
	problems []*rkcyv1.Problem
}

func (c *databaseCheck) report(kind health.Kind, cause, remedy string) {
	c.problems = append(c.problems, kind.New("storage target "+c.name+": "+pgclient.Redact(cause), remedy))
}

// reportError reports an error that ends with its remedy.
func (c *databaseCheck) reportError(kind health.Kind, err error) {
	p := kind.FromError(err)
	c.report(kind, p.GetCause(), p.GetRemedy())
}

// run returns the position of the database. If it fails although the database is running, the problems say why.
func (c *databaseCheck) run(ctx context.Context, log kafka.Config, published *rkcyv1.PlatformConfig) (at storageapi.Position, err error) {
	limited, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()
	locked, err := c.db.LockedTables(limited)
	for _, text := range locked {
		c.report(health.TableLocked, text, pg.LockRemedy)
	}
	var rows []storageapi.RejectedRow
	if err == nil {
		rows, err = c.db.RejectedRows(limited)
	}
	if err == nil {
		at, err = c.db.Position(limited)
	}
	if cause, remedy := pgtable.Diagnose(err); cause != "" {
		c.report(health.DatabaseUnavailable, cause, remedy)
	}
	if err != nil {
		return at, errors.New(pgclient.Redact(err.Error()))
	}
	if len(rows) > 0 {
		c.problems = append(c.problems, health.RowsRejected.New(RejectedRowsText(c.name, rows),
			fmt.Sprintf("fix the cause, then run \"%s platform resume --rejected-rows\" to write them", c.app.Name)))
	}
	limited, cancel = context.WithTimeout(ctx, 2*databaseTimeout)
	defer cancel()
	if err := writer.Check(limited, log, published, at); txn.CodeOf(err) == errcode.FailedPrecondition {
		c.reportError(health.DatabaseMismatch, err)
	}
	if len(locked) > 0 { // the remaining checks would wait for the lock
		return at, nil
	}
	if c.primary {
		c.checkJobs(limited)
	}
	if db, ok := c.db.(*pg.Target); ok && c.deep {
		c.checkTables(ctx, db)
	}
	return at, nil
}

func (c *databaseCheck) checkJobs(ctx context.Context) {
	for _, j := range c.app.ValidJobs() {
		c.problems = append(c.problems, j.Problems(ctx, c.db.Load, c.app.Name)...)
	}
}

// checkTables compares the tables with the program, and checks the route to them.
func (c *databaseCheck) checkTables(ctx context.Context, db *pg.Target) {
	const settingsRemedy = "correct the settings of the database or of its pooler"
	switch err := pg.CheckCurrent(ctx, db, c.app.Migrations); {
	case err == nil:
		warnings, _ := pg.Warnings(ctx, db) // the other checks report a database that fails
		for _, text := range warnings {
			c.report(health.RowsAtRisk, text, "change the migrations or the .proto file as described")
		}
	case pgclient.IsUnavailable(err):
		c.report(health.DatabaseUnavailable, err.Error(), settingsRemedy)
	case errors.Is(err, pg.ErrUnguarded):
		c.reportError(health.WriteGuardMissing, err)
	case errors.Is(err, pg.ErrNotMigrated), errors.Is(err, pg.ErrUnaccepted):
		c.reportError(health.Schema, err)
	default:
		c.report(health.Schema, err.Error(), "change the migrations or the .proto file as described")
	}
	pooled, err := pg.CheckPooler(ctx, db)
	if pooled {
		c.report(health.Pooler, "it is reached through a connection pooler, so statements are not prepared", "no action is needed")
	}
	if err != nil {
		c.report(health.DatabaseUnavailable, err.Error(), settingsRemedy)
	}
}
