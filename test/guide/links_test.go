package guide

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

var (
	codeBlock = regexp.MustCompile("(?ms)^ *```.*?^ *```")
	codeSpan  = regexp.MustCompile("`[^`\n]*`")
	heading   = regexp.MustCompile(`(?m)^#+ (.*)$`)
	noSlug    = regexp.MustCompile(`[^\p{L}\p{N}_ -]`)
	// link matches a relative Markdown link, and captures its path and its anchor.
	link = regexp.MustCompile(`\]\(([^)#:]*)(?:#([^)]*))?\)`)
	// mention matches the path of a page from the repository's root.
	mention = regexp.MustCompile(`docs/[\w/-]+\.md(#[\w-]+)?`)
	// textFile matches the names of the files that can refer to a page.
	textFile = regexp.MustCompile(`(\.(md|go|proto|tsx?|m?js|html|json|ya?ml|sql|sh|tmpl|txt)|Makefile|Dockerfile)$`)
)

// checkTarget returns an error unless the file exists and, if anchor is set, has a heading for which GitHub generates
// that anchor.
func checkTarget(files fs.FS, name, anchor string) error {
	if anchor == "" {
		_, err := fs.Stat(files, name)
		return err
	}
	page, err := fs.ReadFile(files, name)
	if err != nil {
		return err
	}
	for _, m := range heading.FindAllStringSubmatch(codeBlock.ReplaceAllString(string(page), ""), -1) {
		if strings.ReplaceAll(noSlug.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-") == anchor {
			return nil
		}
	}
	return fmt.Errorf("%s has no section #%s", name, anchor)
}

// isUntracked reports whether a directory holds the output or the state of a tool.
func isUntracked(dir string) bool {
	base := path.Base(dir)
	hidden := dir != "." && dir != ".github" && strings.HasPrefix(base, ".")
	return hidden || dir == "build" || base == "node_modules" || base == "dist"
}

// brokenLinks describes each link or mention of a page whose target does not exist.
func brokenLinks(t *testing.T, files fs.FS) (broken []string) {
	t.Helper()
	check := func(from, target, anchor string) {
		if err := checkTarget(files, target, anchor); err != nil {
			broken = append(broken, fmt.Sprintf("%s: %v", from, err))
		}
	}
	err := fs.WalkDir(files, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && isUntracked(name) {
			return fs.SkipDir
		}
		if d.IsDir() || !textFile.MatchString(name) {
			return nil
		}
		raw, err := fs.ReadFile(files, name)
		if err != nil {
			return err
		}
		text := string(raw)
		for _, at := range mention.FindAllStringIndex(text, -1) {
			before := text[strings.LastIndexAny(text[:at[0]], " \t\n(")+1 : at[0]]
			if strings.Contains(before, "://") && !strings.Contains(before, "rocketcycle") {
				continue // a page of another project
			}
			target, anchor, _ := strings.Cut(text[at[0]:at[1]], "#")
			check(name, target, anchor)
		}
		if path.Ext(name) != ".md" && name != "llms.txt" {
			return nil
		}
		prose := codeSpan.ReplaceAllString(codeBlock.ReplaceAllString(text, ""), "")
		for _, m := range link.FindAllStringSubmatch(prose, -1) {
			if m[1] == "" {
				check(name, name, m[2])
			} else {
				check(name, path.Join(path.Dir(name), m[1]), m[2])
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return broken
}

// Every relative link in a Markdown file or in llms.txt, and every path of a page in a source file, leads to an
// existing file and section.
func TestLinks(t *testing.T) {
	for _, problem := range brokenLinks(t, os.DirFS(root)) {
		t.Error(problem)
	}
}

func TestLLMsTxtListsEveryGuideAndReference(t *testing.T) {
	files := os.DirFS(root)
	index := string(must(fs.ReadFile(files, "llms.txt")))
	for _, pattern := range []string{"docs/*.md", "docs/guide/*.md", "docs/reference/*.md"} {
		for _, page := range must(fs.Glob(files, pattern)) {
			if !strings.Contains(index, "]("+page+")") {
				t.Errorf("llms.txt has no link to %s", page)
			}
		}
	}
}

func TestBrokenLinksAreFound(t *testing.T) {
	const dir = "docs" // keeps TestLinks from checking the paths below
	broken := brokenLinks(t, fstest.MapFS{
		dir + "/a.md": {Data: []byte("## Size, & more\n```\n# comment\nf[T](x)\n```\n[a](#size--more) [b](../good.go)")},
		"good.go":     {Data: []byte("// See " + dir + "/a.md#size--more.")},
		"anchor.md":   {Data: []byte("[a](" + dir + "/a.md#comment)")},
		"file.md":     {Data: []byte("[a](missing.png)")},
		"llms.txt":    {Data: []byte("[a](missing.md)")},
		"page.yaml":   {Data: []byte("# See " + dir + "/b.md.")},
	})
	var got []string
	for _, problem := range broken {
		file, _, _ := strings.Cut(problem, ":")
		got = append(got, file)
	}
	if !slices.Equal(slices.Compact(got), []string{"anchor.md", "file.md", "llms.txt", "page.yaml"}) {
		t.Errorf("got %q", broken)
	}
}
