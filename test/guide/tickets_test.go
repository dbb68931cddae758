package guide

import (
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/test/internal/browser"
)

// ticketPages lists the guides whose commands and diffs apply to the box office in examples/tickets, in the order in
// which a reader follows them.
var ticketPages = []string{
	"README.md", "model.md", "transactions.md", "edge.md", "lists.md", "testing.md", "login.md",
	"sagas.md", "../reference/clients.md", "launch.md", "flows.md", "storage.md", "retention.md",
}

func isTicketPage(page string) bool {
	return slices.ContainsFunc(ticketPages, func(name string) bool { return path.Join("docs/guide", name) == page })
}

// A reader can build the box office, run the commands of the guides, change its schema, and pass its tests.
func TestTickets(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a project twice; left out with -short")
	}
	a := newApprentice(t)
	ids, n := map[string]string{}, 0
	for _, page := range ticketPages {
		for _, f := range Fences(t, path.Join("docs/guide", page)) {
			switch f.Language {
			case "console":
				n += Console(t, f, ids, func(command string) (string, int) {
					return a.shell(strings.ReplaceAll(command, "~/rocketcycle/examples/", must(filepath.Abs(root))+"/examples/"))
				})
			case "diff":
				a.patch(f)
			}
		}
		if a.game == nil {
			t.FailNow() // the application has not started
		}
	}
	if n < 35 {
		t.Errorf("ran only %d commands", n)
	}
	if out, code := a.shell("make test"); code != 0 {
		t.Error(out)
	}
	buySeats(a)
}

// buySeats uses the box office's page, while another customer reserves seats.
func buySeats(a *apprentice) {
	b := browser.Tab{T: a.t, Ctx: browser.New(a.t, "WebSocket", "Failed to load resource")}
	site := "http://" + a.game.names["localhost:11370"]
	visit(b, a.pageLink()+"#signup")
	b.Await("#signup", "")
	a.log.Reset() // the guides have printed links too
	b.Submit("#signup", "email", "dora.with.an.address.that.is.wider.than.a.phone@mail.example.com", "password", "three green teapots")
	visit(b, a.link(site, "confirm"))
	b.Submit("#confirm")
	b.Await("#sample", "")
	// No reload can leave a part of the show, because the page never sees one.
	b.Eval(`window.sizes = new Set();
		new MutationObserver(() => sizes.add(document.querySelectorAll("[id^=tempest-]").length))
			.observe(document.body, {subtree: true, childList: true}); ""`)
	b.Submit("#sample")
	b.Await("#heading", "The Tempest: 98 seats left")
	b.Await("#tempest-g16", "G16")
	if got := b.Eval(`[...sizes].filter(Boolean).join()`); got != "98" {
		a.t.Errorf("the show has had %s seats", got)
	}
	const isGreen = `{ const [r, g] = getComputedStyle(document.querySelector(".free")).backgroundColor.match(/\d+/g); String(+g > +r) }`
	if b.Eval(isGreen) != "true" {
		a.t.Error("free seats are red")
	}

	doubleClick(b, "#reserve button")
	b.Await("#own time", "14:")
	b.Submit("#reserve", "count", "1")
	b.Await("#heading", "The Tempest: 95 seats left")
	b.Await("#own li:nth-child(3):last-child", "G3 $30") // after G1 and G2; writes keep their order, so a second hold would show

	loseSeats(a, b)
	buyOffline(b)
	checkWidths(b)
}

// loseSeats lets another customer take a seat that is selected, and one that is being bought.
func loseSeats(a *apprentice, b browser.Tab) {
	a.succeed("build/tickets platform token emil > emil.token")
	take := func(seat string) {
		a.succeed("build/tickets edge buy card=visa --token-file emil.token seat_id=tempest-" + seat)
	}
	pick(b, "a05", "A5")
	take("a05")
	b.Await("#tempest-a05.sold", "A5")
	b.Await("#lost", "A5 has gone to another customer")

	pick(b, "a06", "A6")
	whileHeldBack(b, "#buy button", func() { take("a06") })
	b.Await("#outcome.refused", "A6 has gone to another customer")

	pick(b, "a02", "A2")
	whileHeldBack(b, "#buy button", func() { pick(b, "a03", "A3") })
	b.Await("#outcome.done", "A2 is yours")
	b.Await("#own", "A2 $80 paid")
	b.Await("#buy", "Buy A3")
}

func pick(b browser.Tab, key, name string) {
	b.T.Helper()
	b.Eval(`document.querySelector("#tempest-` + key + `").click(); ""`)
	b.Await("#buy", "Buy "+name)
}

// whileHeldBack clicks a button, and calls meanwhile before the page's request can leave.
func whileHeldBack(b browser.Tab, button string, meanwhile func()) {
	b.T.Helper()
	b.Await(button+":enabled", "")
	b.Eval(`{
		const { fetch } = window, { send } = WebSocket.prototype, { promise, resolve } = Promise.withResolvers();
		window.fetch = (...args) => promise.then(() => fetch(...args));
		WebSocket.prototype.send = function (data) { promise.then(() => send.call(this, data)); };
		window.release = () => { window.fetch = fetch; WebSocket.prototype.send = send; resolve(); };
		document.querySelector("` + button + `").click();
	} ""`)
	b.Await("#outcome.waiting", "Buying")
	meanwhile()
	b.Eval(`release(); ""`)
}

func buyOffline(b browser.Tab) {
	setOffline(b, true)
	b.Submit("#reserve")
	b.Await("#offline", "You are offline")
	b.Await("#reserve output.offline", "You are offline")
	b.Await("#reserve output.not-sent", "nothing has changed") // after the client's deadline
	setOffline(b, false)
	b.Await("#heading", "The Tempest: 92 seats left")
}
