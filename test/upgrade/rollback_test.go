package upgrade

import (
	"net/http"
	"strings"
	"syscall"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// testRollback requires that a release continues on what today's code has written: accounts, rows, an index, and the
// sagas and timers of staff. It would run those of end users without today's rule, so it must refuse them, and lose nothing.
func testRollback(t *testing.T, released, today string) {
	d := newDepot(t, released)
	d.enter("signup", "name", "ann")
	d.server.stop()

	d.deploy(today)
	ann, bob := d.enter("login", "name", "ann"), d.enter("signup", "name", "bob")
	beginPayments(d, "staff", d.admin, ann, bob)
	d.server.end(syscall.SIGKILL)

	d.program = released // the migrations and the configuration stay as they are
	d.start()
	if user := d.enter("login", "name", "bob").User; user != bob.User {
		t.Errorf("Bob was %v, and is %v", bob.User, user)
	}
	finishPayments(d, "staff")
	d.server.stop()

	d.deploy(today)
	beginPayments(d, "user", d.enter("login", "name", "ann").header(), ann, bob)
	d.server.end(syscall.SIGKILL)
	d.program = released
	refusing, _ := launch(t, d.runCommand())
	refusing.await("the release refuses", func() bool { return strings.Contains(refusing.log(), "needs version 3 of the protocol") })
	refusing.end(syscall.SIGKILL)
	d.deploy(today)
	finishPayments(d, "user")

	f := facts{balances: map[string]int{
		"staff": 978, "staff-saga-own": 1, "staff-timer-own": 10, "staff-saga-foreign": 1, "staff-timer-foreign": 10,
		"user": 989, "user-saga-own": 1, "user-timer-own": 10, "user-saga-foreign": 0, "user-timer-foreign": 0,
	}}
	testkit.Eventually(t, "the audit of the rows", func() error { return d.auditRows(f) })
	check(t, d.auditIndex(f))
	d.verify()
}

// beginPayments starts sagas and timers that pay from a new wallet of Ann's into her own wallets, and into Bob's. If she is
// the caller, the latter are refused when they run.
func beginPayments(d *depot, from string, caller http.Header, ann, bob login) {
	const delaySeconds = 3
	owners := map[string]login{"own": ann, "foreign": bob}
	d.createWallet(from, ann, 1000)
	for kind, owner := range owners {
		d.createWallet(from+"-saga-"+kind, owner, 0)
		d.createWallet(from+"-timer-"+kind, owner, 0)
		d.call("Escrow", payment(from, from+"-saga-"+kind, 1, 0), caller, async())
		d.await("txn list --state awaiting", from+"-saga-"+kind)
	}
	for kind := range owners {
		d.call("TransferLater", payment(from, from+"-timer-"+kind, 10, delaySeconds), caller)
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
