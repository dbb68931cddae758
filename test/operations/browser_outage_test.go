package operations

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// refuse makes the page's requests for a path fail with 503, until allow is called.
func (p *page) refuse(path string) {
	p.t.Helper()
	eval[string](p, `window.asked ??= fetch; window.refused = 0; window.fetch = (url, o) => {
		if (!url.startsWith(`+quote(path)+`)) return asked(url, o);
		refused++;
		return Promise.resolve(new Response(JSON.stringify({code: 14, message: 'the brokers are away'}), {status: 503}));
	}; ''`)
}

func (p *page) allow() {
	p.t.Helper()
	eval[string](p, "window.fetch = asked; ''")
}

// While the log is unavailable, a transaction's page keeps its content and keeps polling.
func TestBrowserTransactionPageSurvivesOutage(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a platform and a browser for one rare case")
	}
	w := newSite(t, false)
	heroes := ids(1)
	w.characters(heroes...)
	ended := w.later(heroes[0], 5)
	p := w.open(t)
	p.visit("#/transactions?state=delayed")
	p.await("it waits", "document.querySelector('#open [data-row]')")
	p.refuse("/v1/platform/transactions/")
	p.key("j")
	p.press("\r")
	p.shows("the brokers are away")
	p.allow()
	p.shows("Steps", "delayed")
	p.refuse("/v1/platform/transactions/")
	p.await("it keeps polling", "refused > 1")
	p.shows("Steps", "delayed", "As of ")
	p.allow()
	p.await("the data is current again", "!document.querySelector('main .stale')")
	p.button("main", "Cancel…")
	p.reason("enough")
	p.await("it is cancelled", "document.querySelector('main .badge').innerText.includes('aborted')")
	if err := <-ended; txn.CodeOf(err) != errcode.Cancelled {
		t.Errorf("it ended with %v", err)
	}
}

// Data that cannot be refreshed is marked as stale.
func TestBrowserStatusIsMarkedStaleDuringOutage(t *testing.T) {
	w := newSite(t, false)
	p := w.open(t)
	for hash, text := range map[string]string{"#/cluster/partitions": "player_username", "#/overview": "Busiest worker"} {
		p.visit(hash)
		p.shows(text)
		p.refuse("/v1/platform/status")
		p.key("r")
		p.shows("As of ", "Cannot refresh: the brokers are away", text)
		p.await("it does not claim health", "!document.body.innerText.includes('No problems')")
		p.accessible(hash)
		p.key("r")
		p.await("it asks again", "refused > 1")
		if n := eval[int](p, "document.querySelectorAll('main .stale').length"); n != 1 {
			t.Errorf("%s has %d stale notices, want 1", hash, n)
		}
		p.allow()
		p.key("r")
		p.await("the data is current again",
			"!document.querySelector('main .stale') && document.querySelector('main').innerText.includes("+quote(text)+")")
	}

	// A section that is loaded only once still repeats a failed refresh.
	p.visit("#/platform")
	p.shows("As published")
	p.refuse("/v1/platform")
	p.key("r")
	p.shows("Cannot refresh")
	p.allow()
	p.await("it recovers by itself", "!document.querySelector('main .stale')")

	// A server that hangs is no evidence of health, nor of a mistake in the configuration of gossip.
	p.visit("#/overview")
	p.shows("No problems", "at 1 edge")
	eval[string](p, "window.fetch = (url, {signal}) => new Promise((_, fail) => { signal.onabort = () => fail(signal.reason); }); ''")
	p.shows("As of ", "waiting for the portal")
	p.await("it does not claim health", "!document.body.innerText.includes('No problems')")
}

// An instance's history can be long, so it is read once, and again only on request. The test makes
// timers fire immediately, to expose any polling.
func TestBrowserHistoryIsReadOnce(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a platform and a browser for one rare case")
	}
	w := newSite(t, false)
	heroes := ids(1)
	w.characters(heroes...)
	p := w.open(t)
	p.visit("#/transactions")
	p.shows("CreateCharacter")
	p.visit("#/cluster/partitions") // leave that page, which stops its timers
	eval[string](p,
		`window.asked = fetch; window.histories = 0;
			window.fetch = (url, o) => { if (url.includes('/history')) histories++; return asked(url, o); };
		const later = setTimeout; window.setTimeout = (run, ms) => later(run, 0); ''`)
	p.visit("#/instances/character/" + heroes[0] + "/history")
	read := func(want int) {
		t.Helper()
		p.await("the change is shown", "document.querySelector('.changes > li')")
		if n := eval[int](p, "(async () => { for (let i = 0; i < 30; i++) await asked('/v1/portal'); return histories; })()"); n != want {
			t.Errorf("it was read %d times, not %d", n, want)
		}
	}
	read(1)
	p.key("r")
	p.await("it is read again", "histories > 1")
	read(2)
}
