package pg

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/pgbouncer"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func TestDumpRefusesPoolerInTransactionMode(t *testing.T) {
	dsn := devpostgres.Test(t).NewDatabase(t)
	must[[]string](t)(pgmigrate.Up(t.Context(), dsn, nil, nil))
	file := filepath.Join(t.TempDir(), "dump")
	for _, setting := range []string{"server_round_robin = 0", "server_round_robin = 1"} {
		_, _, err := Dump(t.Context(), openBare(t, pgbouncer.Start(t, dsn, 4, setting).DSN()), file)
		if txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), "transaction mode") {
			t.Errorf("%s: error %v, want a refusal", setting, err)
		}
	}
	if _, _, err := Dump(t.Context(), openBare(t, pgbouncer.Start(t, dsn, 4, "pool_mode = session").DSN()), file); err != nil {
		t.Errorf("session mode: %v", err)
	}
}
