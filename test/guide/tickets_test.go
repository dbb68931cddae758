package guide

import (
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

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
	b := browser.Tab{T: a.t, Ctx: browser.New(a.t, "Failed to load resource")}
	site := "http://" + a.game.names["localhost:11370"]
	visit(b, site+"/#signup")
	b.Await("#signup", "")
	a.log.Reset() // the guides have printed links too
	b.Submit("#signup", "email", "dora@example.com", "password", "three green teapots")
	visit(b, a.link(site, "confirm"))
	b.Submit("#confirm")
	b.Submit("#sample")
	b.Await("#heading", "The Tempest: 98 seats left")
	for _, command := range []string{
		"platform token emil > emil.token",
		"edge reserve show_id=tempest count=5 --token-file emil.token",
		"edge buy seat_id=tempest-a5 card=visa --token-file emil.token",
	} {
		if out, code := a.shell("build/tickets " + command); code != 0 {
			a.t.Fatal(out)
		}
	}
	b.Await("#tempest-a5.sold", "A5")
	b.Check(chromedp.Do(b.Ctx, chromedp.Click("#tempest-c7")))
	b.Submit("#buy")
	b.Await("#own", "C7 $60 paid")
	b.Submit("#reserve", "count", "2")
	b.Await("#heading", "The Tempest: 89 seats left")
	b.Await("#own", "Give back")
	checkWidths(b)
}
