package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/pgbouncer"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

// pooledDrill is a drill in which rpg reaches the database only through PgBouncer. The test's own
// queries use the direct address, because they prepare statements.
type pooledDrill struct {
	*drill
	pooler *pgbouncer.Pooler
}

func newPooledDrill(t *testing.T) (*pooledDrill, *process) {
	t.Helper()
	d := &pooledDrill{drill: &drill{system: newSystem(t)}}
	d.dsn = devpostgres.Test(t).NewDatabase(t)
	d.pooler = pgbouncer.Start(t, d.dsn, 3)
	d.pooledDSN = d.pooler.DSN()
	d.startBroker("")
	d.prepare()
	p := d.start()
	d.ledger = newLedger(t, p.client())
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	return d, p
}

// await repeats a command until it succeeds and prints the given text.
func (d *pooledDrill) await(text string, args ...string) {
	d.t.Helper()
	testkit.Eventually(d.t, fmt.Sprintf("%q prints %q", args, text), func() error {
		if r := d.command(args...); r.code != 0 || !strings.Contains(r.stdout, text) {
			return fmt.Errorf("exit code %d: %s%s", r.code, r.stdout, r.stderr)
		}
		return nil
	})
}

func TestDrillPoolerServesEveryFeature(t *testing.T) {
	longDrill(t)
	d, p := newPooledDrill(t)
	payer := d.ledger.pairs[0].payer
	d.ledger.during(p, func() {
		d.command("db", "migrate").want(t, 0, "up to date")
		d.command("db", "migrate", "--check").want(t, 0, "up to date")
		d.command("platform", "resume", "--rejected-rows").want(t, 0)
		d.command("instance", "list", "character", "--filter", `player_id = "owner0"`).want(t, 0, payer)
		d.command("db", "sql", `SELECT sum((currency->>'gold')::bigint) FROM "character"`).want(t, 0,
			fmt.Sprint(len(d.ledger.pairs)*2*fortune))
		d.command("db", "sql", `COMMIT; DELETE FROM "character"`).want(t, exitRefused, "read-only")
		d.command("db", "sql", "--write", "SET search_path = nowhere").want(t, exitRefused, "SET LOCAL")
		d.command("db", "sql", "--write", "CREATE TABLE note AS SELECT 'written' AS text").want(t, 0)
		d.command("db", "sql", "TABLE note").want(t, 0, "written")
		d.await("committed", "txn", "list", "--ended", "--key", payer)
		d.await("through a connection pooler", "status", "--deep")
	})
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	p.stop()
}

func TestDrillPoolerAndProcessKilled(t *testing.T) {
	longDrill(t)
	d, p := newPooledDrill(t)
	d.ledger.during(p, func() {
		for range 3 {
			d.pooler.Restart()
			d.ledger.awaitTrades(200)
		}
		d.pooler.Kill()
		d.wantRed("connection refused")
		d.pooler.Restart()
	})
	d.ledger.trade(p)
	d.ledger.check(d.system, p)

	d.ledger.during(p, p.kill)
	p = d.start()
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	p.stop()
}

// Recovery tells the idle sessions of a pooler from those of a running platform.
func TestDrillPoolerAndKafkaWiped(t *testing.T) {
	longDrill(t)
	d, p := newPooledDrill(t)
	staging := newSystem(t)
	staging.kafka, staging.pooledDSN = d.kafka, d.pooledDSN
	staging.command("platform", "update").want(t, 0)
	staging.command("log", "recover", "--clone", "--yes").want(t, exitRefused, "may still be using it") // production is idle

	d.ledger.during(p, p.kill)
	d.broker.Close()
	d.startBroker("")
	d.command("platform", "update").want(t, 0)
	d.refusedStart(exitRefused, "recover")
	d.runRecover("--yes")
	d.checkRecovered(d.ledger)
}
