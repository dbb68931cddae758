package guide

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"testing"
	"testing/fstest"
)

// quote matches the start of a code block that names its source file, and captures the path.
var quote = regexp.MustCompile("(?m)^ *```\\w+ (\\S+)$")

// isInModule reports whether the installed module has a file or directory. It lacks each directory with its own go.mod.
func isInModule(files fs.FS, name string) bool {
	for ; name != "." && name != "/"; name = path.Dir(name) {
		if _, err := fs.Stat(files, path.Join(name, "go.mod")); err == nil {
			return false
		}
	}
	return true
}

// absentTargets describes each link or quote, in a page of the module, of a file that the module lacks.
func absentTargets(t *testing.T, files fs.FS) (absent []string) {
	t.Helper()
	err := fs.WalkDir(files, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && (isUntracked(name) || !isInModule(files, name)) {
			return fs.SkipDir
		}
		if path.Ext(name) != ".md" && name != "llms.txt" {
			return nil
		}
		text := string(must(fs.ReadFile(files, name)))
		var targets []string
		for _, m := range quote.FindAllStringSubmatch(text, -1) {
			targets = append(targets, m[1])
		}
		for _, m := range link.FindAllStringSubmatch(codeSpan.ReplaceAllString(codeBlock.ReplaceAllString(text, ""), ""), -1) {
			targets = append(targets, path.Join(path.Dir(name), m[1]))
		}
		for _, target := range targets {
			if !isInModule(files, target) {
				absent = append(absent, name+": "+target)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return absent
}

// Users read the pages in their module cache too.
func TestPagesLinkAndQuoteOnlyWhatModuleHas(t *testing.T) {
	for _, problem := range absentTargets(t, os.DirFS(root)) {
		t.Errorf("%s is not in the installed module; move it to examples/recipes, or name it without a link", problem)
	}
}

func TestAbsentTargetsAreFound(t *testing.T) {
	got := absentTargets(t, fstest.MapFS{
		"go.mod":         {},
		"test/go.mod":    {},
		"test/README.md": {Data: []byte("[a](a.go)")},
		"good.md":        {Data: []byte("[a](pkg/test/a.go) `test/a.go`\n```go pkg/a.go\n```")},
		"guide/link.md":  {Data: []byte("[a](../test/a.go#L1) [b](../test)")},
		"quote.md":       {Data: []byte("```go test/guide/a.go\n```")},
	})
	if want := []string{"guide/link.md: test/a.go", "guide/link.md: test", "quote.md: test/guide/a.go"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
