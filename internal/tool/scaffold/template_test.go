package scaffold

import (
	"regexp"
	"strings"
	"testing"
)

func TestEveryKindOfProjectHasAgentsFile(t *testing.T) {
	for kind, configure := range map[string]func(*project){
		"sample": func(*project) {},
		"empty":  func(p *project) { p.Empty = true },
		"tables": func(p *project) { p.Tables = []table{{}} },
	} {
		t.Run(kind, func(t *testing.T) {
			p, err := newProject(t.Context(), "ledger", "example.com/ledger", t.TempDir(), root(t))
			if err != nil {
				t.Fatal(err)
			}
			configure(p)
			files, err := p.files()
			if err != nil {
				t.Fatal(err)
			}
			content := map[string]string{}
			for _, f := range files {
				content[f.Name] = f.Content
			}
			rules := content["AGENTS.md"]
			if !strings.HasPrefix(rules, "# Working on ledger\n") {
				t.Fatalf("AGENTS.md is %q", rules)
			}
			for _, m := range regexp.MustCompile("`make (\\w+)`").FindAllStringSubmatch(rules, -1) {
				if !strings.Contains(content["GNUmakefile"], "\n"+m[1]+":") {
					t.Errorf("AGENTS.md mentions %s, but there is no such target", m[0])
				}
			}
		})
	}
}

// The box office is a project with accounts, so a correction to either must reach the other.
func TestBoxOfficeSharesTheTemplatesFiles(t *testing.T) {
	p, err := newProject(t.Context(), "tickets", "", t.TempDir(), root(t))
	if err != nil {
		t.Fatal(err)
	}
	p.Accounts = true
	files, err := p.files()
	if err != nil {
		t.Fatal(err)
	}
	content := map[string]string{}
	for _, f := range files {
		content[f.Name] = f.Content
	}
	for _, name := range []string{
		"package.json", "tsconfig.json", "vite.config.js", "src/client.ts", "src/fields.tsx", "src/Form.tsx", "src/Links.tsx",
		"src/Login.tsx", "src/navigation.ts", "src/Settings.tsx", "src/SignIn.tsx",
	} {
		if shipped(t, "examples/tickets/web/"+name) != content["web/"+name] {
			t.Errorf("the box office's web/%s differs from that of a new project", name)
		}
	}
}
