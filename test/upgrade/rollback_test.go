package upgrade

import (
	"fmt"
	"syscall"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// testRollback hands unfinished work of today's code to a release. The release may leave it alone or set it aside, but
// must neither run it by its own rules nor lose it. Each payment therefore has a twin that only today's code sees, and
// both must end alike.
func testRollback(t *testing.T, released, today string) {
	d := newDepot(t, released)
	ann, bob := d.enter("signup", "name", "ann"), d.enter("signup", "name", "bob")
	d.server.stop()
	d.deploy(today)
	ann = d.enter("login", "name", "ann")
	// Today's rules may let Ann pay only into her own wallet.
	owners := map[string]login{"own": ann, "foreign": bob}
	begin := func(twin string, delaySeconds int) {
		d.createWallet(twin, ann, 1000)
		for kind, owner := range owners {
			d.createWallet(twin+"-saga-"+kind, owner, 0)
			d.createWallet(twin+"-timer-"+kind, owner, 0)
			d.call("Escrow", payment(twin, twin+"-saga-"+kind, 1, 0), ann.header(), async())
			d.await("txn list --state awaiting", twin+"-saga-"+kind)
		}
		for kind := range owners {
			d.call("TransferLater", payment(twin, twin+"-timer-"+kind, 10, delaySeconds), ann.header())
		}
	}
	// finish returns when everything that begin has started is due, and has had its turn.
	finish := func(twin string, delaySeconds int) {
		for kind := range owners {
			d.call("CreateVerdict", object{"id": twin + "-saga-" + kind, "approved": true}, d.admin)
		}
		d.createWallet(twin+"-last", ann, 0)
		d.call("TransferLater", payment(twin, twin+"-last", 100, delaySeconds+1), d.admin)
		testkit.Until(t, "a later timer has run", func() bool { return d.rows()[twin+"-last"] == 100 })
	}
	begin("stays", 0)
	finish("stays", 0)
	const delaySeconds = 3
	begin("returns", delaySeconds)
	d.server.end(syscall.SIGKILL)

	t.Log("after the rollback")
	d.program = released
	d.start()
	if user := d.enter("login", "name", "ann").User; user != ann.User {
		t.Errorf("Ann was %v, and is %v", ann.User, user)
	}
	finish("returns", delaySeconds)
	t.Logf("the balances are %v", d.rows())
	for _, line := range []string{"txn list", "dead-letters list", "status"} {
		out, _ := d.command(line).CombinedOutput()
		t.Logf("%s\n%s", line, out)
	}
	d.server.stop()

	t.Log("after the second upgrade")
	d.deploy(today)
	_ = d.shows("dead-letters redrive --all --wait --reason upgraded") // it fails if today's rules refuse a payment
	testkit.Eventually(t, "the twins end alike", func() error {
		rows := d.rows()
		for _, part := range []string{"", "-saga-own", "-saga-foreign", "-timer-own", "-timer-foreign"} {
			if rows["stays"+part] != rows["returns"+part] || rows["stays-saga-own"] != 1 || rows["stays-timer-own"] != 10 {
				return fmt.Errorf("the balances are %v", rows)
			}
		}
		return nil
	})
	testkit.RetryOn(t, testkit.Outage, func() error { return d.shows("db verify", "no differences") })
}
