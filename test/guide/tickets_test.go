package guide

import (
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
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
}
