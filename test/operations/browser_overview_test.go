package operations

import (
	"strconv"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// The portal opens on the overview, whose charts follow the traffic.
func TestBrowserOverview(t *testing.T) {
	w := newSite(t, false)
	heroes := ids(4)
	w.characters(heroes...)
	p := w.open(t)
	p.scheme("light")
	p.shows("Overview", "No problems")
	ready := `['Requests', 'Errors', 'Latency'].every((c) =>
		parseFloat(document.querySelector('.chart[aria-label=' + c + '] strong').innerText) > 0) &&
		document.querySelector('[aria-label="Hottest instances"]')?.innerText.includes('hero-')`
	if *screenshots != "" {
		ready += " && performance.now() > 55_000" // fill the charts
	}
	// Rates fade within seconds, so the traffic lasts until the page has shown them.
	testkit.Until(t, "the overview shows the traffic", func() bool {
		w.load(16, heroes...)
		return eval[bool](p, "new Promise((done) => setTimeout(() => done(Boolean("+ready+")), 200))")
	})
	p.shows("failed precondition", "Database lag")
	// Half of the requests are trades, and only those fail.
	p.await("the requests are broken down", `(() => {
		const [first, ...others] = document.querySelector('[aria-label="Requests by function"] tbody')?.rows ?? [];
		return first?.querySelector('a[href$="function=rpg.v1.RpgService.Trade"]') && first.cells[2].innerText > 0 &&
			others.some((row) => row.cells[0].innerText === 'FundCharacter' && row.cells[2].innerText === '0');
	})()`)
	p.inspect("overview")

	eval[string](p, `import('/assets/js/api.js').then(({post}) => post('/v1/platform:pause', {scope: {target: 'main'}, reason: 'test'}))
		.then(() => '')`)
	testkit.Until(t, "the lag of the paused database grows, in seconds", func() bool {
		w.load(2, heroes...)
		lag := eval[string](p, `new Promise((done) => setTimeout(() =>
			done(document.querySelector('[aria-label="Database lag"] strong').innerText), 200))`)
		seconds, err := strconv.ParseFloat(strings.TrimSuffix(lag, " s"), 64)
		return err == nil && seconds >= 2
	})

	// A page that is opened later shows the earlier traffic and lag too.
	p.await("the server has sampled the traffic and the lag", `(fetch('/v1/portal/samples').then((r) => r.json()).then((s) => {
		const answered = (sample) => sample.edges[0]?.codes[0];
		window.sampled = s.traffic.some((a, i) => a.age_ms > 3000 && answered(a) - answered(s.traffic[i - 1] ?? a) > 0) &&
			s.lags.some((l) => l.lag_ms.main > 0);
	}), window.sampled)`)
	eval[string](p, "window.stale = true; location.reload(); ''")
	p.await("the charts begin before the page was opened", `!window.stale && ['Requests', 'Database lag'].every((name) => {
		const minutes = parseInt(document.querySelector('.chart[aria-label="' + name + '"] footer').innerText);
		const box = document.querySelector('.chart[aria-label="' + name + '"] .line').getBBox();
		return box.y < 100 && (100 - box.x) / 100 * minutes * 60_000 > performance.now() + 2000;
	})`)
	p.inspect("overview-reopened")

	// Edge a answers 10 requests per second and b 30, all within 0.71 to 1 ms. The totals of a new edge are not a rate.
	got := eval[string](p, `import('/assets/js/traffic.js').then(({rates, quantile}) => {
		const edge = (edge, time_ms, n) =>
			({edge, time_ms, codes: [n], durations: ['0', '0', '0', '0', n], methods: [{name: 'm', requests: n, errors: '0'}]});
		const r = rates([edge('a', '1000', '5'), edge('b', '9000', '0'), edge('gone', '1000', '7')],
			[edge('a', '3000', '25'), edge('b', '10000', '30'), edge('new', '3000', '900')]);
		return [r.codes, r.methods.get('m').requests, quantile(r.durations, 0.5).toFixed(2), typeof quantile([0], 0.5)].join();
	})`)
	if want := "40,40,0.84,undefined"; got != want {
		t.Errorf("the rate, that of the method, the median and the median of nothing are %s, want %s", got, want)
	}

	// The platform is healthy, so only the server's list can make the page say otherwise.
	eval[string](p, `window.asked = fetch; window.fetch = async (url, o) => {
		const res = await asked(url, o);
		const problems = [{reason: 'flood', severity: 'critical', cause: 'the cellar is wet', remedy: 'bail it out'}];
		return url.endsWith('/status') ? Response.json({...await res.json(), problems}) : res;
	}; ''`)
	p.key("r")
	p.shows("the cellar is wet", "bail it out", "critical")
	if strings.Contains(eval[string](p, "document.body.innerText"), "No problems") {
		t.Error("the overview denies the problem that it shows")
	}
	p.inspect("overview-critical")

	// Reading the state topics takes long if they have many timers. The rest of a page must not wait for that.
	eval[string](p, `window.fetch = (url, o) => /\/status|\/transactions\?/.test(url) ? new Promise(() => {}) : asked(url, o); ''`)
	p.visit("#/transactions")
	p.await("the ended transactions are listed", "document.querySelector('#ended [data-row]') && !document.querySelector('#open')")
	p.visit("#/overview")
	p.await("the charts are drawn", "document.querySelector('.chart .line') && document.querySelector('[aria-busy]')")
}
