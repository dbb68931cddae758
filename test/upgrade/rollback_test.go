package upgrade

import (
	"strings"
	"syscall"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// testRollback requires that a release continues on what today's code has written: accounts, rows, an index, and the
// sagas and timers of end users. Each unfinished payment has a twin that only today's code sees, and both must end alike.
func testRollback(t *testing.T, released, today string) {
	d := newDepot(t, released)
	d.enter("signup", "name", "ann")
	d.server.stop()

	d.deploy(today)
	ann, bob := d.enter("login", "name", "ann"), d.enter("signup", "name", "bob")
	beginPayments(d, "stays", ann, bob, 0)
	finishPayments(d, "stays")
	beginPayments(d, "returns", ann, bob, 3)
	d.server.end(syscall.SIGKILL)

	d.program = released // the migrations and the configuration stay as they are
	d.start()
	if user := d.enter("login", "name", "bob").User; user != bob.User {
		t.Errorf("Bob was %v, and is %v", bob.User, user)
	}
	finishPayments(d, "returns")

	f := facts{balances: map[string]int{}}
	for part, balance := range map[string]int{"": 989, "-saga-own": 1, "-timer-own": 10, "-saga-foreign": 0, "-timer-foreign": 0} {
		f.balances["stays"+part], f.balances["returns"+part] = balance, balance
	}
	d.call("Transfer", payment("stays", "returns", 2, 0), d.enter("login", "name", "ann").header())
	f.transfer("stays", "returns", 2)
	testkit.Eventually(t, "the audit of the rows", func() error { return d.auditRows(f) })
	check(t, d.auditIndex(f))
	d.verify()
}

// beginPayments lets Ann start sagas and timers that pay from a new wallet into her own wallets, and into Bob's. The
// write rule refuses the latter when they run.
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
