package cli

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// stoppedTimeout limits checkStopped, during which the migration keeps its tables locked.
const stoppedTimeout = 20 * time.Second

// restoredRemedy is for a database that cannot catch up, because its storage workers need the migration first.
const restoredRemedy = `If the database was restored without "db restore", or its log is lost, run "db migrate --restored"`

// up runs the pending migrations, unless pg.Migrate refuses them.
func (t targetSession) up(ctx context.Context, app node.Application) ([]string, error) {
	return pg.Migrate(ctx, t.Target, app.Migrations, func(ctx context.Context) error { return t.checkStopped(ctx, app) })
}

// checkStopped returns an error unless the tables have the only copy of the instances that will be used again: no
// processor or standby has them in memory, and neither the log nor rkcy_rejected has a newer version of one.
func (t targetSession) checkStopped(ctx context.Context, app node.Application) (err error) {
	ctx, cancel := context.WithTimeout(ctx, stoppedTimeout)
	defer cancel()
	unknown := func(err error) error {
		return fmt.Errorf("it is unknown whether processors are running: %w. %s", err, restoredRemedy)
	}
	at, err := t.Position(ctx)
	if err != nil {
		return unknown(err)
	}
	cfg := t.cfg.Clone()
	if t.stoppedRun != "" {
		bootstrap, stop, failed := app.Embedded.StartBroker(ctx, filepath.Join(t.stoppedRun, "kafka"), "127.0.0.1:0", t.logger)
		if failed != nil {
			return unknown(failed)
		}
		defer func() { err = errors.Join(err, stop()) }()
		cfg.Kafka.Bootstrap = &bootstrap
	}
	if cfg.GetKafka().GetBootstrap() == "" {
		return unknown(cfg.CheckServers())
	}
	log := node.Stream(cfg, app.Name, t.logger)
	state, err := registry.Read(ctx, log, cfg.Names())
	if err != nil {
		return unknown(err)
	}
	// A database that no storage worker has written to belongs to no log yet, but processors can load its rows.
	published, bound := state.Current.GetConfig(), at.Log.ID != ""
	if bound && topology.LogOf(published) != at.Log {
		return unknown(errors.New("the brokers do not have the database's log; correct their address"))
	}
	if published == nil {
		return nil
	}
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return unknown(err)
	}
	defer admin.Close()
	alive, err := registry.Alive(ctx, admin, cfg.Names())
	if err != nil {
		return unknown(err)
	}
	for _, m := range state.Members() {
		if alive[m.GetId()] && slices.Contains(m.GetRoles(), registry.RoleProcess) {
			return fmt.Errorf("the processor %s on %s would write the old values back. Change them with a job instead; "+
				"or stop all processors and standbys, let the storage workers catch up, and migrate again", m.GetClient(), m.GetHost())
		}
	}
	switch err := writer.CheckDrained(ctx, log, published, at); {
	case txn.CodeOf(err) == errcode.FailedPrecondition:
		return fmt.Errorf("the log would overwrite them; with the previous program, resolve this first: %w. %s", err, restoredRemedy)
	case err != nil:
		return unknown(err)
	}
	rejected, err := t.RejectedRows(ctx)
	if len(rejected) > 0 {
		return errors.New(`the rows that the database has rejected would keep the old values; see "status", and resolve them first`)
	}
	return err
}
