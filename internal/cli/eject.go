package cli

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func newEject(app node.Application) *cobra.Command {
	var servers serverFlags
	var force bool
	cmd := &cobra.Command{
		Use:   "eject",
		Short: "Drop the platform's own tables from the primary database, and keep all other tables",
		Long: `Drop the platform's own tables, functions and triggers from the primary database, to stop
using Rocketcycle with it. All their names begin with rkcy_. The tables that you imported keep
their structure and their current data.

First stop the requests, wait until "status" shows a LAG of 0, and stop the application. The
command reads the log, and changes nothing unless the application has stopped and the database
has every acknowledged change. It also refuses while there are rejected rows, running sagas or
pending retries.`,
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return servers.with(cmd, app, false, func(cfg platformfile.Config, log kafka.Config) error {
				primary, err := primaryOf(cfg)
				if err != nil {
					return err
				}
				target, err := openTarget(app, primary, nil)
				if err != nil {
					return err
				}
				defer target.Close()
				var closeLog func() error
				advice := "If the log still exists, delete it: the application would write its changes to the tables again."
				if !force {
					ctx, cancel := context.WithTimeout(cmd.Context(), time.Minute)
					defer cancel()
					at, err := target.Position(ctx)
					if err != nil {
						return fmt.Errorf("nothing was dropped: %w", err)
					}
					published, err := checkDrained(ctx, cfg, log, at)
					if err != nil {
						return fmt.Errorf("nothing was dropped: %w; if the log is lost, use --force", err)
					}
					closeLog = func() error { return forbidReplay(cmd.Context(), log, published) }
					advice = "The application can no longer run on its log, which you can delete."
				}
				dropped, err := pg.Eject(cmd.Context(), target, closeLog)
				if err != nil {
					return err
				}
				_, err = terminal.Fprintf(cmd.OutOrStdout(),
					"Dropped %s.\nAll other tables keep their definitions and current data.\n%s\n",
					strings.Join(dropped, ", "), advice)
				return err
			})
		},
	}
	servers.add(cmd, app)
	cmd.Flags().BoolVar(&force, "force", false, "do not read the log; acknowledged changes that the database lacks are lost")
	return cmd
}

// forbidReplay publishes a version with which the log rejects a database that has no position. The ejected database
// is one, and a replay would overwrite the changes that other programs have made since.
func forbidReplay(ctx context.Context, log kafka.Config, published *rkcyv1.PlatformVersion) error {
	if published.GetConfig().GetRecovered() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	config := proto.CloneOf(published.GetConfig())
	config.Recovered = true
	return registry.Publish(ctx, log, &rkcyv1.PlatformVersion{
		Version: published.GetVersion() + 1, Config: config, TimeMs: time.Now().UnixMilli(), Author: author(), Reason: "eject",
	})
}

// checkDrained returns an error unless the platform has stopped and a database at the given position has all
// its changes. It also returns the published version.
func checkDrained(ctx context.Context, cfg platformfile.Config, log kafka.Config, at storageapi.Position) (*rkcyv1.PlatformVersion, error) {
	state, err := registry.Read(ctx, log, cfg.Names())
	if err != nil {
		return nil, err
	}
	published := state.Current.GetConfig()
	if published == nil {
		return nil, txn.Errorf(errcode.FailedPrecondition, "the brokers have no platform %s in %s; correct their address",
			cfg.GetName(), cfg.GetEnvironment())
	}
	return state.Current, writer.CheckDrained(ctx, log, published, at)
}
