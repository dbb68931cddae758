package guide

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

// pages returns the paths of the README, the guides, and the reference pages that continue their examples.
func pages(t *testing.T) []string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(root, "docs", "guide", "*.md"))
	if err != nil || len(found) < 2 {
		t.Fatalf("%v: %v", found, err)
	}
	out := []string{"README.md", "docs/reference/model.md", "docs/reference/edge.md", "docs/reference/clients.md"}
	for _, f := range found {
		out = append(out, filepath.Join("docs", "guide", filepath.Base(f)))
	}
	return out
}

// trimmed removes the common indentation from lines. A tab counts as one character.
func trimmed(lines []string) string {
	indent := -1
	for _, l := range lines {
		if strings.TrimSpace(l) != "" {
			n := len(l) - len(strings.TrimLeft(l, "\t "))
			if indent < 0 || n < indent {
				indent = n
			}
		}
	}
	var out []string
	for _, l := range lines {
		out = append(out, strings.TrimRight(l[min(max(indent, 0), len(l)):], " \t"))
	}
	return strings.Join(out, "\n")
}

// isExcerpt reports whether text contains lines consecutively, ignoring indentation.
func isExcerpt(lines []string, text string) bool {
	want, all := trimmed(lines), strings.Split(text, "\n")
	for i := range all {
		if end := i + len(lines); end <= len(all) && trimmed(all[i:end]) == want {
			return true
		}
	}
	return false
}

// Each code block in the README and the guides is an excerpt of a file in the repository, or a
// valid fragment of a platform file or .proto file.
func TestCodeBlocksMatchRepository(t *testing.T) {
	n := 0
	for _, page := range pages(t) {
		for _, f := range Fences(t, page) {
			switch {
			case f.Language == "diff" && isTicketPage(page): // TestTickets applies it
			case f.Section == importsSection: // TestPagesShowTheirImports checks it
			case f.Language == "yaml" && f.Path == "":
				if err := ofPlatformFile(f.Text); err != nil {
					t.Errorf("%v: not a piece of a platform file: %v", f, err)
				}
				n++
			case f.Language == "proto" && f.Path == "":
				if err := ofProtoFile(t, f.Text); err != nil {
					t.Errorf("%v: not a piece of a .proto file: %v", f, err)
				}
				n++
			case f.Language == "go" || f.Language == "ts" || f.Language == "js" || f.Language == "proto" ||
				f.Language == "sql" || f.Language == "yaml" || f.Language == "python" ||
				(f.Language == "text" || f.Language == "diff") && f.Path != "":
				if f.Path == "" {
					t.Errorf("%v: the block must name its source file after the language", f)
					continue
				}
				raw, err := os.ReadFile(filepath.Join(root, f.Path))
				if err != nil {
					t.Errorf("%v: %v", f, err)
				} else if !isExcerpt(f.Text, string(raw)) {
					t.Errorf("%v: not in %s:\n%s", f, f.Path, strings.Join(f.Text, "\n"))
				}
				n++
			case f.Path != "":
				t.Errorf("%v: unsupported block: %s %s", f, f.Language, f.Path)
			}
		}
	}
	if n < 20 {
		t.Errorf("found only %d excerpts", n)
	}
	if ofPlatformFile([]string{"edge:", "  https: 1"}) == nil || ofPlatformFile([]string{"concerns: [{name: other}]"}) != nil {
		t.Error("ofPlatformFile misjudges a known fragment")
	}
	if ofProtoFile(t, []string{"string a = 2 [(rkcy.v1.field).hidden = true];"}) == nil ||
		ofProtoFile(t, []string{"string a = 2;"}) != nil {
		t.Error("ofProtoFile misjudges a known fragment")
	}
	if isExcerpt([]string{"func TestCodeBlocksMatchRepositry"}, "func TestCodeBlocksMatchRepository") {
		t.Error("isExcerpt accepted a misspelled excerpt")
	}
}

// ofPlatformFile returns an error unless lines are a valid fragment of a platform file.
func ofPlatformFile(lines []string) error {
	text := strings.Join(lines, "\n") + "\n"
	for _, needed := range []string{"name: guide\n", "concerns: [{name: guide}]\n", "storage: {targets: [{name: main}]}\n"} {
		if key, _, _ := strings.Cut(needed, ":"); !strings.Contains("\n"+text, "\n"+key+":") {
			text += needed
		}
	}
	_, err := platformfile.Parse([]byte(text), "guide.yaml")
	return err
}

// rpcTypes matches the request and response types of an rpc.
var rpcTypes = regexp.MustCompile(`rpc \w+\((?:stream )?(\w+)\) returns \((?:stream )?(\w+)\)`)

// ofProtoFile returns an error unless lines compile as fields of a Concern or as methods of a
// service.
func ofProtoFile(t *testing.T, lines []string) error {
	text := strings.Join(lines, "\n")
	head := `syntax = "proto3"; package guide; option go_package = "example.com/guide";
		import "rkcy/v1/options.proto"; import "rkcy/edge/v1/options.proto"; import "google/api/annotations.proto";
	`
	if !strings.Contains(text, "rpc ") {
		text = "message Piece { option (rkcy.v1.concern) = {}; string the_key = 1 [(rkcy.v1.field).key = true];\n" + text + "\n}"
	} else {
		known := map[string]bool{}
		for _, m := range rpcTypes.FindAllStringSubmatch(text, -1) {
			for _, name := range m[1:] {
				if !known[name] {
					head += "message " + name + " {} "
				}
				known[name] = true
			}
		}
		text = "service Pieces {\n" + text + "\n}"
	}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "piece.proto"), []byte(head+text), 0o600); err != nil {
		return err
	}
	_, err := compile.Compile(t.Context(), []string{dir, filepath.Join(root, "proto")}, "piece.proto")
	return err
}

var (
	// stop matches a row of the "Follow one trade" table in docs/design.md.
	stop = regexp.MustCompile(`(?m)^\| \d+ \| \[([^]]+)\]\([^)]+\) \| (.*) \|$`)
	name = regexp.MustCompile("`([A-Za-z]+)`")
)

// Each file in the "Follow one trade" table of docs/design.md contains the functions that the table mentions.
func TestDesignFollowsATrade(t *testing.T) {
	raw, err := os.ReadFile(filepath.Join(root, "docs", "design.md"))
	if err != nil {
		t.Fatal(err)
	}
	stops := stop.FindAllStringSubmatch(string(raw), -1)
	if len(stops) == 0 {
		t.Fatal("the table was not found")
	}
	for _, s := range stops {
		code, err := os.ReadFile(filepath.Join(root, s[1]))
		if err != nil {
			t.Error(err)
			continue
		}
		names := name.FindAllStringSubmatch(s[2], -1)
		if len(names) == 0 {
			t.Errorf("%s: no function is named", s[1])
		}
		for _, n := range names {
			if !regexp.MustCompile(`(?m)^func (\([^)]+\) )?` + n[1] + `[(\[]`).Match(code) {
				t.Errorf("%s has no function %s", s[1], n[1])
			}
		}
	}
}

// testName matches a package and test name in docs/guarantees.md.
var testName = regexp.MustCompile("`([a-z/]+)` (?:`?)((?:Test|Fuzz)[A-Za-z0-9_]+)")

// The tests that docs/guarantees.md names exist.
func TestGuaranteeTestsExist(t *testing.T) {
	raw, err := os.ReadFile(filepath.Join(root, "docs", "guarantees.md"))
	if err != nil {
		t.Fatal(err)
	}
	found := testName.FindAllStringSubmatch(string(raw), -1)
	if len(found) < 20 {
		t.Errorf("%d tests are named", len(found))
	}
	for _, m := range found {
		files, err := filepath.Glob(filepath.Join(root, m[1], "*_test.go"))
		if err != nil {
			t.Fatal(err)
		}
		there := false
		for _, f := range files {
			text, err := os.ReadFile(f)
			if err != nil {
				t.Fatal(err)
			}
			there = there || strings.Contains(string(text), "func "+m[2]+"(")
		}
		if !there {
			t.Errorf("there is no %s in %s", m[2], m[1])
		}
	}
}

// Each perl command in docs/guarantees.md still changes its source file.
func TestDocumentedMutationsStillApply(t *testing.T) {
	n := 0
	for _, f := range Fences(t, filepath.Join("docs", "guarantees.md")) {
		for _, line := range f.Text {
			if strings.HasPrefix(line, "# ") {
				continue
			}
			part := regexp.MustCompile(`^perl -pi -e '([^']+)' ([a-z_./]+)$`).FindStringSubmatch(line)
			if part == nil {
				t.Errorf("%v: %q is neither a perl command nor a comment", f, line)
				continue
			}
			raw, err := os.ReadFile(filepath.Join(root, part[2]))
			if err != nil {
				t.Fatal(err)
			}
			cmd := exec.Command("perl", "-pe", part[1])
			cmd.Stdin = bytes.NewReader(raw)
			if out, err := cmd.CombinedOutput(); err != nil || bytes.Equal(out, raw) {
				t.Errorf("%s: changes nothing, %v", line, err)
			}
			n++
		}
	}
	if n != 4 {
		t.Errorf("%d lines", n)
	}
}

// The platform file shown in the guide is valid.
func TestTargetsFile(t *testing.T) {
	cfg, err := platformfile.Load(filepath.Join(root, "docs", "guide", "targets.yaml"))
	if err != nil || len(cfg.GetStorage().GetTargets()) != 2 || cfg.GetStorage().GetTargets()[1].GetRole() != "secondary" {
		t.Errorf("%+v, %v", cfg.Storage, err)
	}
}
