package scaffold

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/tool/importer"
)

func newImport() *cobra.Command {
	cfg := importer.Config{Dir: "."}
	cmd := &cobra.Command{
		Use:   "import",
		Short: "Use the tables of an existing PostgreSQL database as Concerns",
		Long: `Use the tables of an existing PostgreSQL database as Concerns. The command reads the
catalog, writes a .proto file that describes the tables, and reports the decisions it made and
the ones left to you. It changes nothing in the database.

With --verify it reads every row as the platform will, writes it back into a temporary
table, and compares the two. Without --table it does so for an existing .proto file.

Run it in the directory that contains go.mod.`,
		Example: "  rkcy import --dsn postgres://shop@127.0.0.1/shop --table stock --table wallet\n  rkcy import --dsn postgres://shop@127.0.0.1/shop --verify",
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if len(cfg.Tables) == 0 && !cfg.Verify {
				return usage(errors.New("name at least one table with --table"))
			}
			return withDatabase(cmd, &cfg, importer.Config.Run)
		},
	}
	flags := cmd.Flags()
	flags.StringArrayVar(&cfg.Tables, "table", nil, "`NAME` of a table, with its schema if needed; repeat the option for each table")
	flags.StringArrayVar(&cfg.Without, "without", nil, "`TABLE.COLUMN` to exclude from the import; the platform neither reads nor changes it")
	flags.StringArrayVar(&cfg.ReadOnly, "read-only", nil, "`TABLE.COLUMN` that other programs continue to write and the platform only reads; give just TABLE to cover all its columns")
	flags.StringArrayVar(&cfg.Accept, "accept", nil, "`NAME` of a trigger, constraint or index to keep even though the platform does not enforce it")
	flags.BoolVar(&cfg.Verify, "verify", false, "check that every row is unchanged after being read and written back")
	databaseFlags(cmd, &cfg)
	return cmd
}

func newGuard() *cobra.Command {
	cfg := importer.Config{Dir: "."}
	cmd := &cobra.Command{
		Use:   "guard",
		Short: "Make PostgreSQL reject writes by other programs to imported tables",
		Long: `Make PostgreSQL reject writes by other programs to imported tables. The command creates
a trigger on each of them. Other programs can still read them, and change the columns that
were left out with import --without or are read-only for the platform. rkcy eject removes
the triggers.

With --storage-role only the database role of the platform's storage workers may write. Without
it, the guard stops accidental writes, but not a program that pretends to be a
storage worker by setting rkcy.writer.`,
		Example: "  rkcy guard --dsn postgres://shop@127.0.0.1/shop --storage-role shop_storage",
		Args:    noArguments,
		RunE:    func(cmd *cobra.Command, _ []string) error { return withDatabase(cmd, &cfg, importer.Config.Guard) },
	}
	cmd.Flags().StringVar(&cfg.StorageRole, "storage-role", "", "database `ROLE` used only by storage workers")
	databaseFlags(cmd, &cfg)
	return cmd
}

func newEject() *cobra.Command {
	cfg := importer.Config{Dir: "."}
	cmd := &cobra.Command{
		Use:   "eject",
		Short: "Drop the platform's tables from a database whose tables were imported",
		Long: `Drop the platform's tables from a database whose tables were imported. The imported
tables stay, as they were before the import, with current data.

First wait until the program's status command shows a LAG of 0, then stop the program.`,
		Example: "  rkcy eject --dsn postgres://shop@127.0.0.1/shop",
		Args:    noArguments,
		RunE:    func(cmd *cobra.Command, _ []string) error { return withDatabase(cmd, &cfg, importer.Config.Eject) },
	}
	databaseFlags(cmd, &cfg)
	return cmd
}

func noArguments(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return usage(fmt.Errorf("%s takes no argument, but got %q", cmd.CommandPath(), args[0]))
	}
	return nil
}

func databaseFlags(cmd *cobra.Command, cfg *importer.Config) {
	flags := cmd.Flags()
	flags.StringVar(&cfg.DSN, "dsn", "", "`ADDRESS` of the database, as postgres://user:password@host:port/name (default: RKCY_POSTGRES_DSN)")
	flags.StringVar(&cfg.Protos, "proto", "proto", "`DIR` that contains the .proto files")
	flags.StringVar(&cfg.Out, "out", "imported/v1/imported.proto", "`FILE` for the imported .proto definitions, relative to --proto")
}

func withDatabase(cmd *cobra.Command, cfg *importer.Config, do func(importer.Config, context.Context, io.Writer) error) error {
	if cfg.DSN == "" {
		cfg.DSN = os.Getenv("RKCY_POSTGRES_DSN")
	}
	if cfg.DSN == "" {
		return usage(errors.New("name the database with --dsn, as postgres://user:password@host:port/name"))
	}
	err := do(*cfg, cmd.Context(), cmd.OutOrStdout())
	if _, ok := errors.AsType[importer.Refused](err); ok {
		return refused(err)
	}
	return err
}
