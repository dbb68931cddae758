package upgrade

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// facts are what a release has told its users, and what therefore must hold when its unfinished work has ended.
type facts struct {
	// balances has all wallets, and the safe "vault".
	balances map[string]int
	requests []request
	logins   []storedLogin
}

func (f *facts) transfer(from, to string, amount int) {
	f.balances[from] -= amount
	f.balances[to] += amount
}

// request is a transfer by Ann that has an idempotency key.
type request struct {
	body     object
	key      http.Header
	response response
}

// storedLogin is an account with two logins.
type storedLogin struct {
	email string
	// page has the cookies of a page that is logged in.
	page  http.Header
	ended login
}

// probe is one part of the audit.
type probe struct {
	name string
	run  func(facts) error
	// waits is true if the probe only observes something that lags. The others must pass at their first attempt.
	waits bool
}

func (d *depot) probes() []probe {
	return []probe{
		{"rows", d.auditRows, true},
		{"index", d.auditIndex, true},
		{"history", d.auditHistory, true},
		{"timers", d.auditTimers, true},
		{"unique values", d.auditUniqueValues, false},
		{"idempotency keys", d.auditRequests, false},
		{"logins", d.auditLogins, false},
	}
}

// audit requires that the depot holds exactly the facts, and that the platform finds nothing wrong.
func (d *depot) audit(f facts) {
	d.t.Helper()
	for _, p := range d.probes() {
		if p.waits {
			testkit.Eventually(d.t, "the audit of the "+p.name, func() error { return p.run(f) })
		} else if err := p.run(f); err != nil {
			d.t.Fatalf("the audit of the %s: %v", p.name, err)
		}
	}
	d.verify()
	d.await("status")
}

// verify requires that the log, the caches, the rows and the indexes agree.
func (d *depot) verify() {
	d.t.Helper()
	// The command asks a killed processor for its cache until that one's session has expired.
	testkit.RetryOn(d.t, testkit.Outage, func() error { return d.shows("db verify", "no differences") })
}

func (d *depot) auditRows(f facts) error {
	if rows := d.rows(); !maps.Equal(rows, f.balances) {
		return fmt.Errorf("the balances are %v, want %v", rows, f.balances)
	}
	return nil
}

// wallets returns the keys of the wallets in the order of the index.
func (f facts) wallets() []string {
	ids := slices.DeleteFunc(slices.Collect(maps.Keys(f.balances)), func(id string) bool { return id == "vault" })
	slices.SortFunc(ids, func(a, b string) int { return cmp.Or(f.balances[b]-f.balances[a], strings.Compare(a, b)) })
	return ids
}

func (d *depot) auditIndex(f facts) error {
	var ranking struct{ IDs []string }
	if err := d.post("Richest", object{"id": "bath"}, d.admin).decode(&ranking); err != nil {
		return err
	}
	if !slices.Equal(ranking.IDs, f.wallets()) {
		return fmt.Errorf("the ranking is %q, want %q", ranking.IDs, f.wallets())
	}
	return nil
}

func (d *depot) auditHistory(f facts) (err error) {
	for _, r := range f.requests {
		err = errors.Join(err, d.shows(fmt.Sprint("txn list --ended --json --key ", r.body["to"]), r.response.header.Get("Rkcy-Txn-Id")))
	}
	return err
}

func (d *depot) auditTimers(facts) error {
	return d.shows("txn list --scheduled-call distant", "Transfer")
}

func (d *depot) auditUniqueValues(f facts) error {
	for _, label := range f.wallets() {
		if r := d.post("CreateWallet", object{"label": label}, d.admin); r.status != http.StatusConflict {
			return fmt.Errorf("a second wallet with the label %q: %v", label, r)
		}
	}
	return nil
}

func (d *depot) auditRequests(f facts) error {
	ann := d.enter("login", "name", "ann")
	for _, r := range f.requests {
		again := d.post("Transfer", r.body, r.key, ann.header())
		var first, second object
		if err := errors.Join(r.response.decode(&first), again.decode(&second)); err != nil {
			return err
		}
		if again.header.Get("Idempotent-Replayed") == "" || !maps.Equal(first, second) {
			return fmt.Errorf("the retry of %v got %v %v, want a replay of %v", r.body, again.header, again, r.response)
		}
	}
	return nil
}

func (d *depot) auditLogins(f facts) error {
	for _, l := range f.logins {
		// Each audit sends the release's cookies, as if the responses to the earlier ones had been lost.
		page := d.post("/auth/refresh", object{"cookies": true}, l.page)
		var refreshed, fresh login
		if err := page.decode(&refreshed); err != nil {
			return fmt.Errorf("the page of %s is logged out: %w", l.email, err)
		}
		if err := d.post("/auth/login", object{"email": l.email, "password": password}).decode(&fresh); err != nil {
			return fmt.Errorf("%s cannot log in: %w", l.email, err)
		}
		if want := l.ended.User; refreshed.User != want || fresh.User != want {
			return fmt.Errorf("%s was %v, and is %v and %v", l.email, want, refreshed.User, fresh.User)
		}
		if r := d.post("/auth/refresh", object{"refresh_token": l.ended.RefreshToken}); r.status != http.StatusUnauthorized {
			return fmt.Errorf("a login of %s that had ended: %v", l.email, r)
		}
		if r := d.post("Transfer", payment("none", "none", 0, 0), l.ended.header()); r.status != http.StatusUnauthorized {
			return fmt.Errorf("a revoked token of %s: %v", l.email, r)
		}
	}
	return nil
}
