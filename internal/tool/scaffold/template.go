package scaffold

import (
	"bytes"
	"embed"
	"fmt"
	"go/format"
	"io/fs"
	"path"
	"slices"
	"strings"
	"text/template"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

//go:embed template
var templates embed.FS

// files renders the templates of a new project. They use [[ and ]] as delimiters, because {{ occurs
// in Go code. A project gets the templates at the top, and those in the directories for its kind. The sample and the
// empty project share template/fresh, and either can have template/accounts too.
func (p *project) files() ([]compile.File, error) {
	var out []compile.File
	unused := []string{"template/tables", "template/empty"}
	switch {
	case len(p.Tables) > 0:
		unused = []string{"template/fresh", "template/sample", "template/empty"}
	case p.Empty:
		unused = []string{"template/tables", "template/sample"}
	}
	if !p.Accounts {
		unused = append(unused, "template/accounts")
	}
	err := fs.WalkDir(templates, "template", func(name string, entry fs.DirEntry, err error) error {
		if slices.Contains(unused, name) {
			return fs.SkipDir
		}
		if err != nil || path.Ext(name) != ".tmpl" { // a directory, or a backup of an editor
			return err
		}
		raw, err := templates.ReadFile(name)
		if err != nil {
			return err
		}
		t, err := template.New(path.Base(name)).Delims("[[", "]]").Option("missingkey=error").Parse(string(raw))
		if err != nil {
			return err
		}
		var text bytes.Buffer
		if err := t.Execute(&text, p); err != nil {
			return err
		}
		content := text.Bytes()
		if strings.HasSuffix(name, ".go.tmpl") { // formatting depends on the substituted names
			if content, err = format.Source(content); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
		out = append(out, compile.File{Name: p.place(name), Content: string(content)})
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("template: %w", err)
	}
	return out, nil
}

// place returns the project-relative output path for a template.
func (p *project) place(name string) string {
	name = strings.TrimSuffix(name, ".tmpl")
	for _, prefix := range []string{"template/", "fresh/", "sample/", "empty/", "tables/", "accounts/"} {
		name = strings.TrimPrefix(name, prefix)
	}
	switch {
	case name == "gitignore", name == "gitattributes", name == "dockerignore":
		return "." + name
	case name == "app_test.go":
		return strings.ReplaceAll(p.Name, "-", "_") + "_app_test.go"
	case path.Base(name) == "gitkeep":
		return path.Join(path.Dir(name), ".gitkeep")
	case p.Empty && strings.HasPrefix(name, "db/migrations/"): // the sample's migration is not there
		return strings.NewReplacer("00002", "00001", "00003", "00002").Replace(name)
	case strings.HasPrefix(name, "proto/"):
		return path.Join("proto", p.ProtoPackage, "v1", strings.TrimPrefix(name, "proto/"))
	}
	return name
}
