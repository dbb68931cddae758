package upgrade

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// newUpgradedDepot returns a depot that a release has created and today's code runs, and two of its users.
func newUpgradedDepot(t *testing.T, released, today string) (d *depot, ann, bob login) {
	d = newDepot(t, released)
	d.enter("signup", "name", "ann")
	d.server.stop()
	d.deploy(today)
	return d, d.enter("login", "name", "ann"), d.enter("signup", "name", "bob")
}

// testRollback requires that a release continues on what today's code has written, as long as no end user's
// transaction has waited. One that has leaves a record in a state topic, which outlasts it.
func testRollback(t *testing.T, released, today string) {
	d, ann, bob := newUpgradedDepot(t, released, today)
	f := facts{balances: map[string]int{"ann": 1000}}
	d.createWallet("ann", ann, 1000)
	d.createWallet("savings", ann, 0)
	d.call("Transfer", payment("ann", "savings", 1, 0), d.admin) // Ann's own request might have to wait
	f.transfer("ann", "savings", 1)

	d.server.stop()
	d.program = released // the migrations and the configuration stay as they are
	d.start()
	if user := d.enter("login", "name", "bob").User; user != bob.User {
		t.Errorf("Bob was %v, and is %v", bob.User, user)
	}
	d.call("Transfer", payment("ann", "savings", 2, 0), d.enter("login", "name", "ann").header())
	f.transfer("ann", "savings", 2)
	check(t, d.auditIndex(f))
	testkit.Eventually(t, "the audit of the rows", func() error { return d.auditRows(f) })
	d.verify()
}

// testRefusedRollback hands a release the sagas and timers of end users, which need a protocol that it lacks. It must
// neither run them by its own rules nor lose them. Each payment therefore has a twin that only today's code sees, and both
// must end alike.
func testRefusedRollback(t *testing.T, released, today string) {
	d, ann, bob := newUpgradedDepot(t, released, today)
	beginPayments(d, "stays", ann, bob, 0)
	finishPayments(d, "stays")
	beginPayments(d, "returns", ann, bob, 3)
	d.server.end(syscall.SIGKILL)

	d.program = released
	old, _ := launch(t, d.runCommand())
	old.await("the release has refused", func() bool { return strings.Contains(old.log(), "the service is being upgraded") })
	old.end(syscall.SIGINT)

	d.deploy(today)
	finishPayments(d, "returns")
	testkit.Eventually(t, "the twins end alike", func() error {
		rows := d.rows()
		for part, want := range map[string]int{"": 989, "-saga-own": 1, "-timer-own": 10, "-saga-foreign": 0, "-timer-foreign": 0} {
			if rows["stays"+part] != want || rows["returns"+part] != want {
				return fmt.Errorf("the balances are %v", rows)
			}
		}
		return nil
	})
	d.verify()
}

// beginPayments lets Ann start sagas and timers that pay from a new wallet into her own wallets, and into Bob's. Today's
// code refuses the latter when they run, but release 0.1.0 would not.
func beginPayments(d *depot, from string, ann, bob login, delaySeconds int) {
	owners := map[string]login{"own": ann, "foreign": bob}
	d.createWallet(from, ann, 1000)
	for kind, owner := range owners {
		d.createWallet(from+"-saga-"+kind, owner, 0)
		d.createWallet(from+"-timer-"+kind, owner, 0)
		d.call("Escrow", payment(from, from+"-saga-"+kind, 1, 0), ann.header(), async())
		d.await("txn list --state awaiting", from+"-saga-"+kind)
	}
	for kind := range owners {
		d.call("TransferLater", payment(from, from+"-timer-"+kind, 10, delaySeconds), ann.header())
	}
}

// finishPayments approves the sagas, and waits until they and the timers have ended.
func finishPayments(d *depot, from string) {
	for _, kind := range []string{"own", "foreign"} {
		d.call("CreateVerdict", object{"id": from + "-saga-" + kind, "approved": true}, d.admin)
	}
	testkit.Until(d.t, "no payment is pending", func() bool {
		out, err := d.command("txn list").Output()
		return err == nil && !strings.Contains(string(out), "DepotService")
	})
}
