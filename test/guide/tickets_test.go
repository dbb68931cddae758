package guide

import (
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// ticketPages lists the guides whose commands and diffs apply to the box office in examples/tickets, in the order in
// which a reader follows them.
var ticketPages = []string{
	"README.md", "model.md", "transactions.md", "edge.md", "lists.md", "testing.md",
	"sagas.md", "../reference/clients.md", "launch.md", "flows.md", "storage.md", "retention.md",
	"login.md", // last, because it turns off the development mode on which the others rely
}

func isTicketPage(page string) bool {
	return slices.ContainsFunc(ticketPages, func(name string) bool { return path.Join("docs/guide", name) == page })
}

// copyLogin adds the declarations, settings and Go code that the login guide shows to the box office, as its reader does.
func (a *apprentice) copyLogin() {
	a.t.Helper()
	protoFile := filepath.Join(a.dir, "proto/tickets/v1/app.proto")
	declarations := string(must(os.ReadFile(protoFile)))
	platformFile := filepath.Join(a.dir, "platform.yaml")
	settings := string(must(os.ReadFile(platformFile)))
	code := "package main\n"
	for _, f := range Fences(a.t, "docs/guide/login.md") {
		text := "\n" + strings.Join(f.Text, "\n") + "\n"
		switch f.Language {
		case "proto":
			declarations += text
		case "yaml":
			settings += text
		case "go":
			code += text
		}
	}
	code = strings.Replace(code, "github.com/rocketcycle/rocketcycle/test/guide/proto/login", "example.com/tickets/proto/tickets", 1)
	files := map[string]string{protoFile: declarations, platformFile: settings, filepath.Join(a.dir, "login.go"): code}
	for name, text := range files {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			a.t.Fatal(err)
		}
	}
}

// A reader can build the box office, run the commands of the guides, change its schema, and pass its tests.
func TestTickets(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a project twice; left out with -short")
	}
	a := newApprentice(t)
	ids, n := map[string]string{}, 0
	for _, page := range ticketPages {
		if page == "login.md" {
			a.copyLogin()
		}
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
