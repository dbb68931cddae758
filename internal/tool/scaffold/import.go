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

// importedFile is the default .proto file for imported tables, relative to the directory of the .proto files.
const importedFile = "imported/v1/imported.proto"

func newImport() *cobra.Command {
	cfg := importer.Config{Dir: "."}
	cmd := &cobra.Command{
		Use:   "import",
		Short: "Use the tables of an existing PostgreSQL database as Concerns",
		Long: `Use the tables of an existing PostgreSQL database as Concerns. The command reads the
table definitions and writes a .proto file that describes them. It then reports how it mapped
the tables, and which decisions you still need to make. It changes nothing in the database.

With --verify, the command also checks that the mapping loses no data. It reads every row in
the same way as the platform, writes the row to a temporary table, and compares that copy
with the original. If you use --verify without --table, the command imports nothing and checks
the tables in the .proto file from an earlier import.

Run the command in the directory that contains go.mod.`,
		Example: "  rkcy import --dsn postgres://shop@127.0.0.1/shop --table stock --table wallet\n" +
			"  rkcy import --dsn postgres://shop@127.0.0.1/shop --verify",
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if len(cfg.Tables) == 0 && !cfg.Verify {
				return usage(errors.New("name at least one table with --table"))
			}
			return withDatabase(cmd, &cfg, importer.Config.Run)
		},
	}
	tableFlags(cmd, &cfg)
	cmd.Flags().BoolVar(&cfg.Verify, "verify", false,
		"check that the platform can read every row and write it back unchanged; the check writes only to temporary tables")
	databaseFlags(cmd, &cfg)
	return cmd
}

func newGuard() *cobra.Command {
	cfg := importer.Config{Dir: "."}
	cmd := &cobra.Command{
		Use:   "guard",
		Short: "Protect imported tables from writes by programs other than the platform",
		Long: `Protect imported tables from writes by programs other than the platform. The command
creates a trigger on each imported table that rejects such writes. Other programs can still
read the tables. They can also still update any column that you passed to "rkcy import" with
--without. Run the command again after adding a partition, so that it cannot
be truncated. To remove the triggers, run the application's "db eject".

The triggers recognize the platform's storage workers by the PostgreSQL session variable
rkcy.writer. This stops accidental writes, but another program could set the variable too.
To prevent that, pass --storage-role with a database role that only storage workers use.
The triggers then also reject writes by every other role.`,
		Example: "  rkcy guard --dsn postgres://shop@127.0.0.1/shop --storage-role shop_storage",
		Args:    noArguments,
		RunE:    func(cmd *cobra.Command, _ []string) error { return withDatabase(cmd, &cfg, importer.Config.Guard) },
	}
	cmd.Flags().StringVar(&cfg.StorageRole, "storage-role", "",
		"allow writes only by this database `ROLE`, which only the platform's storage workers should use")
	databaseFlags(cmd, &cfg)
	return cmd
}

func noArguments(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return usage(fmt.Errorf("%s takes no argument, but got %q", cmd.CommandPath(), args[0]))
	}
	return nil
}

// tableFlags adds the flags that select tables and columns.
func tableFlags(cmd *cobra.Command, cfg *importer.Config) {
	flags := cmd.Flags()
	flags.StringArrayVar(&cfg.Tables, "table", nil,
		"`NAME` of a table to import, optionally qualified as SCHEMA.TABLE; repeat the flag for each table")
	flags.StringArrayVar(&cfg.Without, "without", nil,
		"`TABLE.COLUMN` to exclude from the import; the platform neither reads nor changes it")
	flags.StringArrayVar(&cfg.Accept, "accept", nil, "`NAME` of a trigger, constraint, index or other feature that "+
		"the platform cannot enforce; import the table anyway, and leave it to your handlers to comply with that rule")
}

func databaseFlags(cmd *cobra.Command, cfg *importer.Config) {
	flags := cmd.Flags()
	flags.StringVar(&cfg.DSN, "dsn", "",
		"`ADDRESS` of the database, as postgres://user:password@host:port/name (default: $RKCY_POSTGRES_DSN)")
	flags.StringVar(&cfg.Protos, "proto", "proto", "`DIR` that contains the .proto files")
	flags.StringVar(&cfg.Out, "out", importedFile,
		"path of the .proto `FILE` that describes the imported tables, relative to the --proto directory")
}

func withDatabase(cmd *cobra.Command, cfg *importer.Config, do func(importer.Config, context.Context, io.Writer) error) error {
	if cfg.DSN == "" {
		cfg.DSN = os.Getenv("RKCY_POSTGRES_DSN")
	}
	if cfg.DSN == "" {
		return usage(errors.New("name the database with --dsn, as postgres://user:password@host:port/name"))
	}
	return importError(do(*cfg, cmd.Context(), cmd.OutOrStdout()))
}

// importError adds the exit code to an error of the importer.
func importError(err error) error {
	if _, ok := errors.AsType[importer.Refused](err); ok {
		return refused(err)
	}
	return err
}
