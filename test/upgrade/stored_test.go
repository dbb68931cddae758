package upgrade

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/test/internal/release"
)

func TestStoredData(t *testing.T) {
	t.Parallel()
	today := buildTodaysDepot(t)
	for _, r := range release.All() {
		t.Run(r.Version, func(t *testing.T) {
			t.Parallel()
			released := buildReleasedDepot(t, r)
			t.Run("upgrade", func(t *testing.T) {
				t.Parallel()
				testUpgrade(t, r, released, today)
			})
			if r == release.Latest() {
				t.Run("rollback", func(t *testing.T) {
					t.Parallel()
					testRollback(t, released, today)
				})
			}
		})
	}
}

// testUpgrade lets a release store one of everything, and kills it. Today's code must then find all of it in three places.
func testUpgrade(t *testing.T, r release.Release, released, today string) {
	d := newDepot(t, released)
	ann, payee, saved := storeBeforeBackup(d, r)
	d.run("db backup backup --wait 3m")
	all := storeAfterBackup(d, ann, payee, saved)
	d.server.end(syscall.SIGKILL)
	if d.rows()["logged"] != 0 {
		t.Fatal("the last changes have reached the database, so the log would not be tested")
	}

	t.Log("on the same log and database")
	d.deploy(today)
	d.run("platform resume safe --reason upgraded")
	d.run("platform resume --target main --reason upgraded")
	giveVerdicts(d)
	d.createWallet("missing", payee, 0)
	d.run("dead-letters redrive --all --wait --reason created")
	all.transfer("ann", "missing", 32)
	d.audit(all)
	d.server.stop()

	t.Log("on the release's backup, which catches up from the log")
	d.replaceDatabase()
	d.run("db restore backup")
	d.deploy(today)
	d.audit(all)
	d.server.stop()

	t.Log("on the release's backup alone")
	d.replaceDatabase()
	d.run("db restore backup")
	d.run("db migrate")
	d.run("log recover --backup backup --accept-loss --yes --reason lost")
	d.start()
	giveVerdicts(d)
	d.audit(saved)

	// The negative control: everything after the backup is lost, and each part of the audit must notice that.
	d.call("CancelTransfer", payment("ann", "distant", 0, 0), d.admin)
	testkit.Until(t, "the audit misses the canceled timer", func() bool { return d.auditTimers(all) != nil })
	for _, p := range d.probes() {
		if p.run(all) == nil {
			t.Errorf("the audit of the %s passes although data is lost", p.name)
		}
	}
}

// storeBeforeBackup returns Ann, the owner of the wallets that she pays into, and what the depot should hold once its
// sagas have their verdicts. Each amount is another power of two, so Ann's balance tells which payment was lost or
// repeated.
func storeBeforeBackup(d *depot, r release.Release) (ann, payee login, f facts) {
	ann, bob := d.enter("signup", "name", "ann"), d.enter("signup", "name", "bob")
	// Unfinished work must end by the rules of the release that has accepted it. Only 0.1.0 lets Ann pay Bob.
	hasWriteRule := r.Version != "0.1.0"
	payee = bob
	if hasWriteRule {
		payee = ann
	}
	f = facts{balances: map[string]int{"ann": 1000, "vault": 0}}
	f.storeLogins(d, "carol")
	d.createWallet("ann", ann, 1000)
	d.call("CreateSafe", object{"id": "vault"}, d.admin)
	for _, id := range []string{"saved", "approved", "refused", "distant", "deleted"} {
		d.createWallet(id, payee, 0)
		f.balances[id] = 0
	}
	d.call("DeleteWallet", object{"id": "deleted"}, d.admin)
	delete(f.balances, "deleted")

	f.storeRequest(d, ann, "saved", 1)
	d.call("Escrow", payment("ann", "approved", 2, 0), ann.header(), async())
	f.transfer("ann", "approved", 2)
	d.await("txn list --state awaiting", "approved")
	d.call("Escrow", payment("ann", "refused", 4, 0), ann.header(), async())
	d.await("txn list --state awaiting", "refused")
	d.createWallet("foreign", bob, 0)
	f.balances["foreign"] = 0
	d.call("Escrow", payment("ann", "foreign", 512, 0), ann.header(), async())
	if !hasWriteRule {
		f.transfer("ann", "foreign", 512)
	}
	d.await("txn list --state awaiting", "foreign")
	const year = 365 * 24 * 60 * 60
	d.call("TransferLater", payment("ann", "distant", 8, year), ann.header())
	d.call("TransferLater", payment("ann", "missing", 32, 0), ann.header())
	d.await("dead-letters list", "missing")
	return ann, payee, f
}

// storeAfterBackup adds work that only the log has, and that is unfinished when it returns.
func storeAfterBackup(d *depot, ann, payee login, saved facts) facts {
	f := facts{balances: maps.Clone(saved.balances), requests: slices.Clone(saved.requests), logins: slices.Clone(saved.logins)}
	d.run("platform pause --target main --reason test")
	f.storeLogins(d, "dave")
	for _, id := range []string{"logged", "waiter", "timer"} {
		d.createWallet(id, payee, 0)
	}
	d.createWallet("locked", ann, 500)
	f.balances["locked"] = 500
	f.storeRequest(d, ann, "logged", 16)

	d.run("platform pause safe --reason test")
	d.call("Stash", payment("locked", "vault", 64, 0), ann.header(), async())
	f.transfer("locked", "vault", 64)
	d.await("txn list --state prepared", "locked")
	d.call("Transfer", payment("locked", "waiter", 128, 0), ann.header(), async())
	f.transfer("locked", "waiter", 128)
	d.await("txn list --state waiting", "locked")

	d.call("TransferLater", payment("ann", "timer", 256, 5), ann.header()) // it is due after the kill, which follows at once
	f.transfer("ann", "timer", 256)
	return f
}

// giveVerdicts lets two sagas go on to their deposits, and undoes the third.
func giveVerdicts(d *depot) {
	d.call("CreateVerdict", object{"id": "approved", "approved": true}, d.admin)
	d.call("CreateVerdict", object{"id": "foreign", "approved": true}, d.admin)
	d.call("CreateVerdict", object{"id": "refused"}, d.admin)
}

// storeRequest makes a transfer with an idempotency key.
func (f *facts) storeRequest(d *depot, ann login, to string, amount int) {
	r := request{body: payment("ann", to, amount, 0), key: http.Header{"Idempotency-Key": {"pay-" + to}}}
	r.response = d.call("Transfer", r.body, r.key, ann.header())
	f.requests = append(f.requests, r)
	f.transfer("ann", to, amount)
}

// storeLogins creates an account with an address. It is logged in on a page, and has logged out elsewhere.
func (f *facts) storeLogins(d *depot, name string) {
	l := storedLogin{email: name + "@example.com"}
	l.ended = d.signUpByEmail(l.email)
	d.call("/auth/logout", object{"refresh_token": l.ended.RefreshToken})
	page := d.call("/auth/login", object{"email": l.email, "password": password, "cookies": true})
	var cookies []string
	for _, line := range page.header.Values("Set-Cookie") {
		cookies = append(cookies, strings.Split(line, ";")[0])
	}
	l.page = http.Header{"Cookie": {strings.Join(cookies, "; ")}}
	f.logins = append(f.logins, l)
}
