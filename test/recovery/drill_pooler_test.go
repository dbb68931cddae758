package recovery

import (
	"fmt"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/pgbouncer"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// pooledDrill is a drill in which rpg reaches the database only through PgBouncer. The test's own
// queries use the direct address, because they prepare statements.
type pooledDrill struct {
	*drill
	pooler *pgbouncer.Pooler
}

func newPooledDrill(t *testing.T) (*pooledDrill, *programtest.Process) {
	t.Helper()
	d := &pooledDrill{drill: &drill{Platform: programtest.NewPlatform(t)}}
	d.DSN = devpostgres.Test(t).NewDatabase(t)
	d.pooler = pgbouncer.Start(t, d.DSN, 3)
	d.PooledDSN = d.pooler.DSN()
	d.startBroker("")
	d.Prepare()
	p := d.Start()
	d.ledger = newLedger(t, p.Client())
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	return d, p
}

// await repeats a command until it succeeds and prints the given text.
func (d *pooledDrill) await(text string, args ...string) {
	d.T.Helper()
	testkit.Eventually(d.T, fmt.Sprintf("%q prints %q", args, text), func() error {
		if r := d.Command(args...); r.Code != 0 || !strings.Contains(r.Stdout, text) {
			return fmt.Errorf("exit code %d: %s%s", r.Code, r.Stdout, r.Stderr)
		}
		return nil
	})
}

func TestDrillPoolerServesEveryFeature(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newPooledDrill(t)
	payer := d.ledger.pairs[0].payer
	d.ledger.during(p, func() {
		d.Command("db", "migrate").Want(t, 0, "up to date")
		d.Command("db", "migrate", "--check").Want(t, 0, "up to date")
		d.Command("platform", "resume", "--rejected-rows").Want(t, 0)
		d.Command("instance", "list", "character", "--filter", `player_id = "owner0"`).Want(t, 0, payer)
		d.Command("db", "sql", `SELECT sum((currency->>'gold')::bigint) FROM "character"`).Want(t, 0,
			fmt.Sprint(len(d.ledger.pairs)*2*fortune))
		d.Command("db", "sql", `COMMIT; DELETE FROM "character"`).Want(t, exitRefused, "read-only")
		d.Command("db", "sql", "--write", "SET search_path = nowhere").Want(t, exitRefused, "SET LOCAL")
		d.Command("db", "sql", "--write", "CREATE TABLE note AS SELECT 'written' AS text").Want(t, 0)
		d.Command("db", "sql", "TABLE note").Want(t, 0, "written")
		d.await("committed", "txn", "list", "--ended", "--key", payer)
		d.await("through a connection pooler", "status", "--deep")
	})
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	p.Stop()
}

func TestDrillPoolerAndProcessKilled(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newPooledDrill(t)
	d.ledger.during(p, func() {
		for range 3 {
			d.pooler.Restart()
			d.ledger.awaitTrades(200)
		}
		d.pooler.Kill()
		d.WantRed("connection refused")
		d.pooler.Restart()
	})
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)

	d.ledger.during(p, p.Kill)
	p = d.Start()
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	p.Stop()
}

// Recovery tells the idle sessions of a pooler from those of a running platform.
func TestDrillPoolerAndKafkaWiped(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newPooledDrill(t)
	staging := programtest.NewPlatform(t)
	staging.Kafka, staging.PooledDSN = d.Kafka, d.PooledDSN
	staging.Command("platform", "update").Want(t, 0)
	staging.Command("log", "recover", "--clone", "--yes").Want(t, exitRefused, "may still be using it") // production is idle

	d.ledger.during(p, p.Kill)
	d.broker.Close()
	d.startBroker("")
	d.Command("platform", "update").Want(t, 0)
	d.RefusedStart(exitRefused, "recover")
	d.RunRecover("--yes")
	checkRecovered(d.Platform, d.ledger)
}
