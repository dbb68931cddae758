package operations

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"google.golang.org/grpc/metadata"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Every page shows its data, is accessible in light and dark mode, and has working buttons.
func TestBrowserPages(t *testing.T) {
	w := newSite(t, false)
	heroes := ids(12)
	w.characters(heroes...)
	w.load(400, heroes...)
	if err := w.trade(heroes[0], heroes[1], 42); err != nil {
		t.Fatal(err)
	}
	w.broken.Store(true)
	// The request is asynchronous, so its dead letter can be redriven.
	async := metadata.AppendToOutgoingContext(t.Context(), "prefer", "respond-async, wait=60")
	if _, err := w.game.FundCharacter(async, &rpgv1.FundCharacterRequest{Id: heroes[2], Currency: &rpgv1.Currency{Gold: 7}}); err == nil {
		t.Fatal("a handler that panics answered")
	}
	w.broken.Store(false)
	// Expect errors for a missing instance and an invalid platform file.
	p := w.open(t, "status of 404", "status of 400")
	p.scheme("light")

	p.visit("#/transactions")
	p.shows("committed", "aborted", "Next")
	p.inspect("transactions")

	p.visit("#/transactions?state=aborted&q=error:has")
	p.shows("gold, not 1000000")
	p.inspect("transactions-aborted")
	p.visit("#/transactions?q=nobody")
	p.shows("No transactions found")
	p.visit("#/transactions?function=rpg.v1.RpgService.Trade")
	p.await("only trades are listed",
		"[...new Set([...document.querySelectorAll('#ended .name')].map((a) => a.innerText))].join() === 'Trade'")

	// Inspect the trade of 42 gold.
	p.visit("#/instances/character/" + heroes[1] + "/history")
	p.await("changes are listed, the newest first", "document.querySelector('.changes > li .diff td.is')")
	trade := eval[string](p, "document.querySelector('.changes > li a').textContent")
	p.inspect("instance-history")
	p.visit("#/transactions/" + trade)
	p.shows("rpg.v1.RpgService.Trade", "request", "Steps", "DebitFunds", "currency.gold", "Timeline", "visit", "change",
		"response", "process character[")
	p.await("the instances are shown before and after",
		"document.querySelectorAll('.diff td.was').length >= 2 && document.querySelectorAll('.diff td.is').length >= 2")
	p.inspect("transaction")
	p.key("j")
	p.press(kb.Enter)
	p.await("its first record is decoded", "document.querySelector('.timeline details[open] .tree')?.innerText.includes('txn')")
	eval[string](p, "document.querySelector('.timeline').scrollIntoView(); ''")
	p.inspect("transaction-timeline")
	p.press(kb.Escape)
	p.await("Esc goes back to the search", "location.hash.includes('function=') && document.querySelector('#ended')")

	p.visit("#/instances?concern=character&order_by=currency.gold")
	p.await("there is a list", "document.querySelectorAll('tbody tr').length >= 5")
	p.inspect("instances-list")
	eval[string](p, `document.querySelector('th a[title="Sort by currency.gold"]').click(); ''`)
	p.shows("currency.gold ↓")
	p.visit("#/instances?concern=character&filter=currency.golt > 1")
	p.shows("Invalid request", `did you mean "gold"`)
	p.search("filter", `id = "`+heroes[2]+`"`)
	p.await("one is left", "document.querySelectorAll('tbody tr').length === 1")
	p.key("j")
	p.press(kb.Enter)
	p.shows("Committed", "In the databases")

	p.visit("#/instances")
	p.shows("brock-00", "username")
	if tabs := eval[string](p, "document.querySelector('.tabs').textContent"); tabs != "playercharacter" {
		t.Errorf("the tabs are %q, want only the application's Concerns", tabs)
	}
	p.inspect("instances")
	p.visit("#/instances?concern=character")
	p.search("key", heroes[3])
	p.shows("Committed", "a rusty sword", "In the databases", "equal")
	p.inspect("instance")
	p.visit("#/instances/character/nobody")
	p.shows("Not found", `"nobody" does not exist`)

	p.visit("#/cluster")
	p.shows("Workers", "alive")
	p.inspect("cluster-processes")
	w.load(1, heroes...) // callers are listed for only a minute
	p.visit("#/cluster/callers")
	p.shows("address:127.0.0.1")
	p.inspect("cluster-callers")
	p.visit("#/cluster/partitions")
	p.shows("player_username", "4 partitions")
	p.await("all partitions have an owner",
		"document.querySelectorAll('tbody tr').length >= 8 && !document.querySelector('main').innerText.includes('no owner')")
	p.inspect("cluster-partitions")
	p.visit("#/cluster/storage")
	p.await("the target is up to date", "document.querySelector('.card h2 .muted')?.innerText === '0 to write'")
	p.inspect("cluster-storage")

	p.visit("#/flows")
	p.shows("salary", "waiting", "No runs yet")
	p.button("main", "Run now")
	p.press("it is late")
	p.press(kb.Enter)
	p.await("it has run", "!document.querySelector('dialog') && "+
		"document.querySelector('main').innerText.includes('failed') && document.querySelector('tbody tr')")
	p.inspect("flows")
	p.visit("#/overview")
	p.shows("salary") // the status reports the failed run
	p.inspect("overview-problem")

	p.visit("#/dead-letters")
	p.shows("the purse has a hole", "aborted", heroes[2])
	p.inspect("dead-letters")
	eval[string](p, "document.querySelector('tbody input').click(); ''")
	p.button("main", "Redrive")
	p.await("the dialog previews the outcome", "document.querySelector('dialog .outcomes')")
	p.inspect("dead-letters-redrive")
	p.press("the purse is fixed")
	p.press(kb.Enter)
	p.await("it is redriven", "!document.querySelector('dialog') && document.querySelector('main').innerText.includes('redriven')")
	p.key("j")
	p.press(kb.Enter)
	p.shows("It was redriven", "Record", "Fund")
	p.await("no action is left", "!document.querySelector('main [data-role]:not([aria-disabled])')")
	p.inspect("dead-letter")

	p.visit("#/platform")
	p.shows("idempotency keys", "As published", "7 d")
	p.inspect("platform")
	p.visit("#/platform/change")
	p.shows("A new platform file")
	eval[string](p, "document.querySelector('textarea').value = 'name: other'; ''")
	p.button("main", "Preview changes")
	p.shows("The file would be rejected")
	file := fmt.Sprintf("name: %s\nenvironment: %s\nconcerns:\n  - {name: player, partitions: 2}\n"+
		"  - {name: character, partitions: 4, retention: {storage: 48h}}\n"+
		"storage: {targets: [{name: main, role: primary}]}\n"+
		"schedules: [{name: salary, cron: %q, missed: once, method: rpg.v1.RpgService/FundCharacter}]\n",
		w.cfg.GetName(), w.cfg.GetEnvironment(), w.cfg.GetSchedules()[0].GetCron())
	eval[string](p, "document.querySelector('textarea').value = "+quote(file)+"; ''")
	p.button("main", "Preview changes")
	p.shows("Planned actions", "publish version 2")
	p.inspect("platform-change")
	eval[string](p, "document.querySelector('textarea').dispatchEvent(new Event('input')); ''")
	p.await("an edit withdraws the preview", "!document.querySelector('main').innerText.includes('Publish…')")
	p.button("main", "Preview changes")
	p.button("main", "Publish")
	p.reason("two days are enough")
	p.await("it is published", "!document.querySelector('dialog') && document.getElementById('toasts').innerText.includes('Version 2')")
	p.visit("#/platform/history")
	p.shows("version 2", "two days are enough", "Compare")
	p.await("the versions are compared",
		"[...document.querySelectorAll('.diff th')].some((th) => th.textContent.includes('character.storage_retention_ms'))")
	p.inspect("platform-history")
	p.visit("#/platform/audit")
	p.shows("redrive", "offsets=0", "the purse is fixed", "two days are enough")
	p.inspect("platform-audit")

	p.visit("#/messages?since=3600000&kind=storage")
	p.await("records are shown", "document.querySelectorAll('[data-row]').length > 3")
	if _, err := w.game.CreatePlayer(t.Context(),
		&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "late", Username: "late"}}); err != nil {
		t.Fatal(err)
	}
	written := "[...document.querySelectorAll('[data-row]')].find((r) => r.innerText.includes('change') && r.innerText.includes('late'))"
	p.await("a record that is written appears", written)
	p.inspect("messages")
	// Look up the row again on each attempt, because newer records may have moved it.
	p.await("it is decoded", "("+written+"?.click(), document.querySelector('dialog .tree'))")
	p.inspect("message")

	p.scheme("dark")
	for _, hash := range []string{
		"#/overview", "#/transactions", "#/transactions/" + trade, "#/instances", "#/instances/character/" + heroes[3],
		"#/dead-letters", "#/flows", "#/cluster", "#/cluster/partitions", "#/cluster/storage", "#/platform/history",
		"#/messages?since=3600000",
	} {
		p.visit(hash)
		p.await("it is loaded", "!document.querySelector('[aria-busy]') && document.querySelector('.card')")
		p.accessible("dark " + hash)
	}
}

// The list has pages, and a filter applies to all transactions, not only to the listed ones.
func TestBrowserListFiltersAllTransactions(t *testing.T) {
	w := newSite(t, false)
	heroes := ids(4)
	w.characters(heroes...)
	w.load(300, heroes[1:]...)
	p := w.open(t)
	p.visit("#/transactions")
	p.await("a page of transactions is listed", "document.querySelectorAll('#ended [data-row]').length === 50")
	p.button("main", "Next")
	p.await("there is a previous page", "document.querySelector('.pager button:first-child:enabled')")
	p.search("q", heroes[0])
	p.await("a key is found", "document.querySelectorAll('#ended [data-row]').length === 1")
	p.shows("CreateCharacter", heroes[0])
	p.await("it is in the address", "location.hash.includes('q="+heroes[0]+"')")

	// Users choose keys. This one must not become markup, a path, or terms that widen the search and its bulk actions.
	hostile := `error:a "b" <img src=x>/c?d#e%`
	if _, err := w.game.CreatePlayer(t.Context(),
		&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: hostile, Username: "mallory"}}); err != nil {
		t.Fatal(err)
	}
	p.visit("#/instances")
	p.search("key", "..")
	p.shows("Use the command line")
	p.visit("#/instances")
	p.search("key", hostile)
	p.shows(hostile, "mallory")
	eval[string](p, "document.querySelector('.sub a').click(); ''")
	p.await("its transaction is found", "document.querySelectorAll('#ended [data-row]').length === 1")
	p.shows("CreatePlayer")

	// They also choose the keys of maps.
	eval[string](p, `window.asked = fetch; window.fetch = async (url, o) => url.includes('/instances/')
		? Response.json({instances: [{key: 'k', instance: {labels: {...Array(1000).fill(1)}, name: 'n'}}],
			table: {fields: [], rows: '123456789', estimated: true}}) : asked(url, o); ''`)
	p.visit("#/instances")
	p.await("a large map has no columns", "document.querySelector('thead')?.textContent === 'Keyname'")
	p.shows("About 120,000,000 rows", "Highest key first")
}

// Every page can be used with the keyboard.
func TestBrowserKeyboard(t *testing.T) {
	w := newSite(t, false)
	heroes := ids(4)
	w.characters(heroes...)
	w.load(60, heroes...)
	p := w.open(t)
	p.visit("#/transactions?state=committed")
	p.await("transactions are listed", "document.querySelectorAll('[data-row]').length > 10")
	chosen := func(row int) string { return fmt.Sprintf("document.querySelector('.chosen')?.rowIndex === %d", row) }
	p.key(" ") // pause live updates
	p.await("it is stopped", "document.querySelector('main').innerText.includes('Stopped')")
	p.key("j")
	p.await("j chooses the first row", chosen(1))
	p.key("j")
	p.key("j")
	p.await("and the next ones", chosen(3))
	p.key("k")
	p.await("k the one before", chosen(2))
	p.press(kb.ArrowDown)
	p.await("as arrows do", chosen(3))
	id := eval[string](p, "document.querySelector('.chosen').dataset.row")
	p.press(kb.Enter)
	p.await("Enter opens it", "/^#\\/transactions\\/[0-9a-f-]{36}$/.test(location.hash)")
	if end := eval[string](p, "location.hash.slice(-12)"); !strings.Contains(id, end) {
		t.Errorf("it opened %s, chosen was %q", end, id)
	}
	p.press(kb.Escape)
	p.await("Esc goes back, and the row is still chosen", "location.hash.endsWith('committed') && document.querySelector('.chosen')")
	// A busy browser delivers the second key before it reports the new address.
	eval[string](p, `for (const key of ['Enter', 'Escape']) {
		document.body.dispatchEvent(new KeyboardEvent('keydown', {key, bubbles: true}));
	} ''`)
	p.await("a key reaches the page that the one before has opened",
		"location.hash.endsWith('committed') && document.querySelector('.chosen')")
	for key, page := range map[string]string{
		"i": "instances", "c": "cluster", "o": "overview", "f": "flows", "e": "dead-letters", "p": "platform",
		"m": "messages", "t": "transactions",
	} {
		p.key("g")
		p.key(key)
		p.await("g "+key+" goes to "+page, fmt.Sprintf("location.hash === '#/%s' && document.querySelector('.page.%s h1')", page, page))
	}
	p.key("g")
	p.key("c")
	p.await("that page has no search", "location.hash === '#/cluster' && document.querySelector('.page.cluster h1')")
	p.key("?")
	p.await("? helps", "document.querySelector('dialog')?.innerText.includes('Keyboard')")
	p.press(kb.Escape)
	p.await("Esc closes that", "!document.querySelector('dialog')")
	p.key("/")
	p.await("/ goes to the search", "document.activeElement.matches('[type=search]')")
	p.press("j")
	p.await("shortcuts are off in the search field", "document.activeElement.value === 'j'")
	p.press(kb.Escape)
	p.await("Esc leaves it", "!document.activeElement.matches('input')")
}

// The theme follows the system until the user chooses one, which is then remembered.
func TestBrowserTheme(t *testing.T) {
	if testing.Short() {
		t.Skip("with -short, TestBrowserPages covers both themes")
	}
	w := newSite(t, false)
	p := w.open(t)
	dark := "(() => { const [r, g, b] = getComputedStyle(document.body).backgroundColor.match(/\\d+/g).map(Number); " +
		"return r + g + b < 150; })()"
	p.shows("Overview")
	p.scheme("dark")
	p.await("it is dark as the system", dark)
	p.scheme("light")
	p.await("it is light as the system", "!"+dark)
	p.button("aside .theme", "")
	eval[string](p, "document.querySelector('[aria-label=Dark]').click(); ''")
	p.await("dark was chosen", dark+" && document.querySelector('[aria-label=Dark]').getAttribute('aria-pressed') === 'true'")
	p.do(chromedp.Navigate(w.url()))
	p.shows("Overview")
	p.await("it stays dark", dark)
	p.key("d")
	p.await("d is light", "!"+dark)
}

// A viewer can see everything but change nothing, either through the buttons or through the API. An
// operator must give a reason for each action.
func TestBrowserRoles(t *testing.T) {
	w := newSite(t, true)
	heroes := ids(2)
	w.characters(heroes...)
	p := w.open(t, "status of 401", "status of 403")
	p.await("the page asks for credentials", "document.querySelector('.signin #token')")
	p.inspect("sign-in")
	signIn := func(key string) {
		eval[string](p, "document.querySelector('#token').value = "+quote(key)+"; document.querySelector('.signin').requestSubmit(); ''")
	}
	signIn("rkcy_guessed")
	p.await("a wrong key is refused", "document.querySelector('.signin .problem')?.textContent.length > 5")
	signIn(w.keys[auth.Viewer])
	p.shows("No problems", "at 1 edge")
	p.await("the caller's name and role are shown", "document.querySelector('.who').innerText.includes('kim-viewer') "+
		"&& document.querySelector('.who').innerText.includes('viewer')")
	for _, hash := range []string{
		"#/transactions", "#/cluster/partitions", "#/cluster/storage", "#/dead-letters", "#/platform/change",
	} {
		p.visit(hash)
		p.await("there are actions on "+hash, "document.querySelector('main [data-role]')")
		if n := eval[int](p, "[...document.querySelectorAll('main [data-role]')].filter((b) => "+
			"b.getAttribute('aria-disabled') !== 'true').length"); n > 0 {
			t.Errorf("%s: %d actions are not disabled", hash, n)
		}
		eval[string](p, "document.querySelectorAll('main [data-role]').forEach((b) => b.click()); ''")
		if eval[bool](p, "Boolean(document.querySelector('dialog'))") {
			t.Errorf("%s: a button works", hash)
		}
	}
	p.visit("#/cluster/partitions")
	p.await("the disabled action names the required role", "document.querySelector('main [data-role]')?.title.includes('operator')")
	p.inspect("viewer")
	ask := func(path string, body string) int {
		return eval[int](p, fmt.Sprintf(`fetch(%q, {method: 'POST', body: %s, headers: {'Content-Type': 'application/json', `+
			`Authorization: 'Bearer ' + sessionStorage.token}}).then((r) => r.status)`, path, quote(body)))
	}
	for path, body := range map[string]string{
		"/v1/platform:pause":               `{"scope":{"concern":"character"},"reason":"why not"}`,
		"/v1/platform:update":              `{"file":"","reason":"why not"}`,
		"/v1/platform/transactions:cancel": `{"filter":{},"reason":"why not"}`, "/v1/platform/dead-letters:redrive": `{"reason":"why not"}`,
		"/v1/platform/transactions:retry": `{"filter":{},"reason":"why not"}`,
	} {
		if code := ask(path, body); code != http.StatusForbidden {
			t.Errorf("%s by a viewer: %d", path, code)
		}
	}

	eval[string](p, "document.querySelector('[aria-label=\"Sign out\"]').click(); ''")
	p.await("signing out works", "document.querySelector('.signin #token')")
	signIn(w.keys[auth.Operator])
	p.visit("#/cluster/storage")
	p.button("main", "Pause")
	p.await("it asks for a reason", "document.querySelector('dialog #reason')")
	p.inspect("pause")
	p.press("the database moves")
	p.press(kb.Enter)
	p.await("it is paused", "!document.querySelector('dialog') && document.querySelector('main').innerText.includes('the "+
		"database moves') && document.querySelector('main .callout.warn').innerText.includes('kim-operator')")
	p.button("main", "Resume")
	p.await("it asks again", "document.querySelector('dialog #reason')")
	p.press("it has moved")
	p.press(kb.Enter)
	p.await("the Concern is resumed", "!document.querySelector('dialog') && "+
		"!document.querySelector('main .callout.warn') && document.querySelector('main').innerText.includes('Pause')")
	if code := ask("/v1/platform:update", `{"file":"","reason":"why not"}`); code != http.StatusForbidden {
		t.Errorf("an update by an operator: %d", code)
	}

	// A search that a bulk action cannot honor must not offer to cancel everything.
	for _, query := range []string{"state=aborted", "age=-3600", "q=caller:kim"} {
		p.visit("#/transactions?" + query)
		p.await("there is no action with the search "+query,
			"document.querySelector('#ended') && !document.querySelector('[aria-busy], main [data-role]')")
	}
	// Cancelling a single transaction also requires a reason.
	ended := w.later(heroes[0], 5)
	p.visit("#/transactions?state=delayed")
	p.await("it waits", "document.querySelector('#open [data-row]')")
	p.inspect("transactions-open")
	p.key("j")
	p.press(kb.Enter)
	// The address changes before the list is replaced, and the list has an action too.
	p.await("it is shown", "location.hash.startsWith('#/transactions/0') && !document.querySelector('#open') && "+
		"document.querySelector('main [data-role]')")
	p.inspect("transaction-open")
	p.button("main", "Cancel…")
	p.reason("a wrong amount")
	p.await("it is cancelled", "!document.querySelector('dialog') && document.querySelector('main .badge').innerText.includes('aborted')")
	if err := <-ended; txn.CodeOf(err) != errcode.Cancelled {
		t.Errorf("it ended with %v", err)
	}
	// A bulk cancel first shows the matching transactions.
	ended = w.later(heroes[1], 5)
	p.visit("#/transactions?state=delayed")
	p.await("it waits", "document.querySelector('#open [data-row]')")
	p.button("main", "Cancel many")
	p.await("it is shown", "document.querySelector('dialog .callout.warn')?.innerText.includes('1 transaction')")
	eval[string](p, "document.querySelector('dialog #reason').focus(); ''")
	p.press("all of them")
	p.press(kb.Enter)
	p.await("they are cancelled",
		"!document.querySelector('dialog') && document.getElementById('toasts').innerText.includes('1 transaction cancelled')")
	if err := <-ended; txn.CodeOf(err) != errcode.Cancelled {
		t.Errorf("it ended with %v", err)
	}
	p.visit("#/platform/audit")
	p.shows("the database moves", "it has moved", "kim-operator", "cancel", "all of them", "a wrong amount", "it is aborted")
}
