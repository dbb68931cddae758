package operations

import (
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp/kb"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	profilev1 "github.com/rocketcycle/rocketcycle/test/internal/apps/profile/proto/profile/v1"
	teamv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/team/proto/team/v1"
)

type profiles struct{}

func (profiles) Debit(_ concern.Context, p *profilev1.Profile, in *profilev1.Amount) (*profilev1.Amount, error) {
	p.Balance -= in.GetValue()
	return in, nil
}

func (profiles) Refund(_ concern.Context, p *profilev1.Profile, in *profilev1.Amount) (*profilev1.Amount, error) {
	p.Balance += in.GetValue()
	return in, nil
}

// buySoldOut is a saga that debits a profile, and then fails.
var buySoldOut = txn.NewSaga("test.BuySoldOut", func(s txn.Saga, in *profilev1.Profile) (*profilev1.Amount, error) {
	if _, err := profilev1.Profiles(s).Debit(in.GetId(), &profilev1.Amount{Value: 30}).Get(); err != nil {
		return nil, err
	}
	return nil, txn.Errorf(errcode.FailedPrecondition, "sold out")
})

// adminPage is a page on which an admin works with profiles.
type adminPage struct{ *page }

// on returns the page for a subtest.
func (p adminPage) on(t *testing.T) adminPage {
	return adminPage{&page{t: t, ctx: p.ctx, world: p.world}}
}

func (p adminPage) parse(text string) *profilev1.Profile {
	p.t.Helper()
	profile := &profilev1.Profile{}
	if err := protojson.Unmarshal([]byte(text), profile); err != nil {
		p.t.Fatal(err)
	}
	return profile
}

// create stores a profile, and opens its page.
func (p adminPage) create(text string) {
	p.t.Helper()
	profile := p.parse(text)
	if _, err := txn.Do(p.t.Context(), p.world.runner, profilev1.ProfileCreate(profile)); err != nil {
		p.t.Fatal(err)
	}
	p.visit("#/instances/profile/" + profile.GetId())
	p.shows("Committed")
}

func (p adminPage) debit(id string, amount int64) {
	p.t.Helper()
	if _, err := txn.Do(p.t.Context(), p.world.runner, profilev1.ProfileDebit(id, &profilev1.Amount{Value: amount})); err != nil {
		p.t.Fatal(err)
	}
}

func (p adminPage) stored(text string) {
	p.t.Helper()
	want := p.parse(text)
	if got, err := txn.Do(p.t.Context(), p.world.runner, profilev1.ProfileRead(want.GetId())); err != nil || !proto.Equal(got, want) {
		p.t.Errorf("stored is %v (%v), want %v", got, err, want)
	}
}

// has waits until the elements that match a selector contain a text, in which any white space is one blank. It reloads
// the page's data meanwhile, because the database and the log can lag.
func (p adminPage) has(selector, text string) {
	p.t.Helper()
	p.await(selector+" has "+text, "[...document.querySelectorAll("+quote(selector)+")].map((e) => e.innerText).join(' ')"+
		".replace(/\\s+/g, ' ').includes("+quote(text)+") || Date.now() - (window.reloaded ?? 0) > 3000 && "+
		"(window.reloaded = Date.now()) && !dispatchEvent(new Event('refresh'))")
}

// intercept replaces the next update that the page sends with a JavaScript expression, which can call send().
func (p adminPage) intercept(expression string) {
	eval[string](p.page, `{ const real = fetch; window.fetch = (url, o) => {
		if (!url.endsWith(':update')) return real(url, o);
		window.fetch = real;
		const send = () => real(url, o);
		return `+expression+`;
	}; } ''`)
}

func TestBrowserPortalTellsTheTruth(t *testing.T) {
	w := newSite(t, true, profilev1.NewProfile(profiles{}), teamv1.NewMember(nil))
	p := adminPage{w.open(t, "status of 401", "status of 400")}
	p.scheme("light")
	p.await("the page asks for credentials", "document.querySelector('.signin #token')")
	eval[string](p.page, "document.querySelector('#token').value = "+quote(w.keys[auth.Admin])+
		"; document.querySelector('.signin').requestSubmit(); ''")
	t.Run("undone saga", func(t *testing.T) { p.on(t).showsRefund() })
	t.Run("sensitive fields", func(t *testing.T) { p.on(t).revealsAndComparesMasks() })
	t.Run("lost answer", func(t *testing.T) { p.on(t).findsOutcomeOfLostAnswer() })
	t.Run("conflict", func(t *testing.T) { p.on(t).keepsInputAfterConflict() })
	t.Run("nulls, zeros and empty text", func(t *testing.T) { p.on(t).keepsNullsAndZeros() })
	t.Run("displayed keys", func(t *testing.T) { p.on(t).acceptsDisplayedKeys() })
	t.Run("audit log", func(t *testing.T) { p.on(t).searchesAuditLog() })
	t.Run("back", func(t *testing.T) { p.on(t).returnsToSamePage() })
	t.Run("cause and effects", func(t *testing.T) { p.on(t).nestsEffects() })
}

func (p adminPage) showsRefund() {
	p.create(`{"id": "buyer", "balance": 30}`)
	_, err := txn.Do(p.t.Context(), p.world.runner, txn.Invoke[*profilev1.Amount](buySoldOut, &profilev1.Profile{Id: "buyer"}))
	p.visit("#/transactions/" + txn.AsError(err).Details[errdetail.TxnID])
	p.has(".cols.two .card:nth-child(1)", "version 2 undone Field before after balance 30 0")
	p.has(".cols.two .card:nth-child(2)", "version 3 compensation Field before after balance 0 30")
	p.inspect("transaction-undone")
}

func (p adminPage) revealsAndComparesMasks() {
	p.create(`{"id": "holder", "cards": [{"label": "a", "number": "4111"}, {"label": "b", "number": "5500"}]}`)
	p.button("main", "Reveal")
	eval[string](p.page, "document.querySelector('#reason').value = 'für Zoë ✓'; ''")
	p.press(kb.Enter)
	p.has("dialog .tree", "4111")
	p.button("dialog", "Edit")
	p.fill("cards", `[{"label": "a", "number": "4222"}, {"label": "b", "number": "5500", "uses": 1}]`)
	p.submit("new card", "Saved as version 2")
	p.stored(`{"id": "holder", "cards": [{"label": "a", "number": "4222"}, {"label": "b", "number": "5500", "uses": 1}]}`)
	p.visit("#/instances/profile/holder/history")
	p.has("tr.changed", "cards.0.number (masked) (masked, changed) cards.1.uses 0 1")
	page := eval[string](p.page, "document.body.innerHTML")
	if strings.Contains(page, "4222<") || strings.Contains(page, "cards.1.number") {
		p.t.Errorf("the history shows a sensitive value, or one that has not changed: %s", page)
	}
	p.visit("#/platform/audit?search=reveal")
	p.has("tbody", "für Zoë ✓")
}

func (p adminPage) findsOutcomeOfLostAnswer() {
	p.create(`{"id": "lost"}`)
	p.button("main", "Edit")
	p.fill("balance", "1")
	p.intercept("Promise.reject(new TypeError('the request is lost'))")
	p.submit("ticket 7", "may or may not have been done")
	p.intercept("send().then(() => Promise.reject(new TypeError('the response is lost')))")
	p.submit("ticket 7", `the audit log shows that it was done: update instance profile "lost": balance`)
	p.stored(`{"id": "lost", "balance": 1}`)

	p.has("main .facts", "Version 2")
	p.button("main", "Edit")
	p.fill("balance", "many")
	p.intercept("new Promise((go) => { window.proceed = go; }).then(send)")
	eval[string](p.page, "document.querySelector('#reason').value = 'a typo'; document.querySelector('dialog form').requestSubmit(); ''")
	p.await("the update is on its way", "window.proceed")
	p.press(kb.Escape)
	p.await("the dialog is closed", "!document.querySelector('dialog[open]')")
	eval[string](p.page, "proceed(); ''")
	p.has(".toast.bad", "Edit profile lost: ")
}

func (p adminPage) keepsInputAfterConflict() {
	p.create(`{"id": "shared", "balance": 100}`)
	p.button("main", "Edit")
	p.fill("nickname", "Ann")
	p.debit("shared", 7)
	p.submit("ticket 8", "Nothing was saved")
	p.has("dialog .diff", "balance 100 93")
	p.submit("ticket 8", "Saved as version 3")
	p.stored(`{"id": "shared", "balance": 93, "nickname": "Ann"}`)
}

func (p adminPage) keepsNullsAndZeros() {
	p.create(`{"id": "plain", "settings": {"old": 1, "theme": "dark"}, "favorite": {"label": "a"}}`)
	p.has("main .tree", "balance0")
	p.button("main", "Edit")
	p.fill("settings", `{"theme": null, "new": {"inner": null}}`)
	eval[string](p.page, `document.querySelector('dialog [name="nickname:unset"]').click(); ''`)
	p.inspect("instance-edit-optional")
	p.submit("ticket 9", "Saved as version 2")
	p.stored(`{"id": "plain", "nickname": "", "settings": {"theme": null, "new": {"inner": null}}, "favorite": {"label": "a"}}`)
	p.visit("#/instances?concern=profile&by=key")
	p.await("the table tells zero, empty text and unset fields apart", `(() => {
		const names = [...document.querySelectorAll('thead th')].map((th) => th.innerText);
		const cell = (key, name) => document.querySelector('tr[data-row$="/' + key + '"]')?.cells[names.indexOf(name)]?.innerText;
		if ([cell('plain', 'favorite.uses'), cell('plain', 'nickname'), cell('lost', 'nickname')].join() === '0,"",—') return true;
		if (!document.querySelector('[aria-busy]') && Date.now() - window.reloaded > 3000) {
			window.reloaded = Date.now();
			dispatchEvent(new Event('refresh'));
		}
	})()`)
}

func (p adminPage) acceptsDisplayedKeys() {
	const long = "0198c0de-0000-7000-8000-00000000abcd"
	p.create(`{"id": "` + long + `"}`)
	shownID := eval[string](p.page, "document.querySelector('main .facts .ident a').innerText")
	p.visit("#/instances?concern=profile")
	p.has("tbody", "…00000000abcd")
	p.search("key", "…00000000abcd")
	p.has("h1", long)
	p.visit("#/transactions")
	p.search("q", shownID)
	p.await("it finds one transaction", "location.hash.includes('q=') && document.querySelectorAll('#ended [data-row]').length === 1")
	p.search("q", "…ffffffffffff")
	p.shows("is only the end of a key or an ID")

	member := teamv1.MemberCreate(&teamv1.Member{Id: txn.JoinKey("acme", "https://login.example/ann")})
	if _, err := txn.Do(p.t.Context(), p.world.runner, member); err != nil {
		p.t.Fatal(err)
	}
	p.visit("#/instances?concern=member")
	p.search("key", "acme / https://login.example/ann")
	p.shows("Committed", "https://login.example/ann")
}

func (p adminPage) searchesAuditLog() {
	p.visit("#/platform/audit")
	p.search("search", "TICKET 8 shared")
	p.await("only the two tries of one edit are listed", "document.querySelectorAll('tbody tr').length === 2")
	p.has("tbody tr:last-child", `profile "shared" ticket 8 failed: FAILED_PRECONDITION`)
	p.inspect("audit-search")
}

func (p adminPage) returnsToSamePage() {
	heroes := ids(101)
	p.world.characters(heroes...)
	p.visit("#/instances?concern=character&by=key")
	p.has(".card h2", "101 rows")
	isLast := "document.querySelector('tbody tr:last-child a')?.title === " + quote(slices.Max(heroes))
	p.await("the last page is shown", isLast+" || document.querySelector('.pager button:last-child:enabled')?.click()")
	for _, back := range []string{"history.back()", "document.querySelector('.back').click()"} {
		eval[string](p.page, "document.querySelector('tbody a').click(); ''")
		p.shows("Committed")
		eval[string](p.page, back+"; ''")
		p.await("the last page is shown again", isLast)
	}
}

func (p adminPage) nestsEffects() {
	eval[string](p.page, `{ const real = fetch; window.fetch = async (url, o) => {
		const response = await real(url, o);
		if (url !== '/v1/platform/status') return response;
		const problem = (reason, caused_by) => ({reason, caused_by, severity: 'critical', cause: 'about ' + reason, remedy: 'fix it'});
		const problems = [problem('database_unavailable', ''), problem('loads_failing', 'database_unavailable'), problem('saga_stuck', '')];
		return Response.json({...await response.json(), problems});
	}; } ''`)
	p.visit("#/overview")
	p.has(".callout.bad:first-child .effects", "about loads_failing")
	p.has(".callout.bad:nth-child(2) strong", "about saga_stuck")
	p.inspect("overview-effects")
}
