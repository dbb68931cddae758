package main

import (
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
	"time"
)

// Two database entries: one for strings.ToUpper, and one for two unrelated modules.
const (
	loud = `{"schema_version": "1.3.1", "id": "GO-2000-0001", "modified": "0001-01-01T00:00:00Z", "summary": "Too loud",
		"details": "It shouts.",
"affected": [{"package": {"name": "stdlib", "ecosystem": "Go"}, "ranges": [{"type": "SEMVER", "events": [{"introduced": "0"}]}],
"ecosystem_specific": {"imports": [{"path": "strings", "symbols": ["ToUpper"]}]}}]}`
	other = `{"id": "GO-2000-0002", "modified": "2001-02-03T04:05:06Z", "affected": [{"package": {"name": ` +
		`"example.com/b"}}, {"package": {"name": "example.com/a"}}]}`
)

func source(files map[string]string) fstest.MapFS {
	out := fstest.MapFS{}
	for name, text := range files {
		out[name] = &fstest.MapFile{Data: []byte(text)}
	}
	return out
}

func TestLayOut(t *testing.T) {
	folder := filepath.Join(t.TempDir(), "db")
	taken := time.Date(2020, 1, 2, 3, 4, 5, 0, time.UTC)
	files := map[string]string{
		"data/osv/GO-2000-0001.json": loud, "data/osv/GO-2000-0002.json": other, "data/reports/GO-2000-0003.yaml": "x",
	}
	for range 2 { // the second call must replace the first one's output
		n, err := layOut(source(files), taken, folder)
		if err != nil || n != 2 {
			t.Fatalf("%d entries, %v", n, err)
		}
	}
	for name, want := range map[string]string{
		"index/db.json": `{"modified":"2020-01-02T03:04:05Z"}`,
		"index/modules.json": `[{"path":"example.com/a","vulns":[{"id":"GO-2000-0002","modified":"2001-02-03T04:05:06Z"}]},` +
			`{"path":"example.com/b","vulns":[{"id":"GO-2000-0002","modified":"2001-02-03T04:05:06Z"}]},` +
			`{"path":"stdlib","vulns":[{"id":"GO-2000-0001","modified":"2020-01-02T03:04:05Z"}]}]`,
		"ID/GO-2000-0001.json": loud, "ID/GO-2000-0002.json": other,
	} {
		if got, err := os.ReadFile(filepath.Join(folder, filepath.FromSlash(name))); err != nil || string(got) != want {
			t.Errorf("%s: %v\n%s", name, err, got)
		}
	}
	for name, text := range map[string]string{"GO-2000-0003": other, "GO-2000-0004": "{", "GO-2000-0005": `{"id": "GO-2000-0005"}`} {
		if _, err := layOut(source(map[string]string{"data/osv/" + name + ".json": text}), taken, folder); err == nil ||
			!strings.Contains(err.Error(), name) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// govulncheck can read the generated database, and reports only reachable vulnerabilities.
func TestCheck(t *testing.T) {
	if testing.Short() {
		t.Skip("SKIPPED, NOT TESTED: govulncheck, for -short")
	}
	dir := t.TempDir()
	program := filepath.Join(dir, "govulncheck")
	if out, err := exec.Command("go", "build", "-C", "../../../tools", "-o", program,
		"golang.org/x/vuln/cmd/govulncheck").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	if _, err := layOut(source(map[string]string{"data/osv/GO-2000-0001.json": loud, "data/osv/GO-2000-0002.json": other}),
		time.Now(), filepath.Join(dir, "db")); err != nil {
		t.Fatal(err)
	}
	database := "file://" + filepath.Join(dir, "db")
	for call, want := range map[string]int{"ToUpper": 1, "ToLower": 0} {
		module := filepath.Join(dir, call)
		if err := os.Mkdir(module, 0o700); err != nil {
			t.Fatal(err)
		}
		for name, text := range map[string]string{
			"go.mod":  "module example.com/victim\n\ngo 1.26\n",
			"main.go": "package main\n\nimport \"strings\"\n\nfunc main() { println(strings." + call + "(\"a\")) }\n",
		} {
			if err := os.WriteFile(filepath.Join(module, name), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		faults, err := find(module, program, database, "./...")
		if err != nil || len(faults) != want || want == 1 && (faults[0].id != "GO-2000-0001" || faults[0].module != "stdlib" ||
			faults[0].fixed != "-" || faults[0].summary != "Too loud" || faults[0].example != "example.com/victim.main") {
			t.Errorf("%s: %+v, %v", call, faults, err)
		}
	}
	// A failed scan must not pass the check.
	for _, at := range [][2]string{{database, "./nothing"}, {"file://" + dir + "/none", "./..."}} {
		if err := check(io.Discard, nil, program, at[0], at[1]); err == nil {
			t.Errorf("%v: no error", at)
		}
	}
}

// An acceptance applies only to the same ID, module and fixed version.
func TestJudge(t *testing.T) {
	for line, want := range map[string]int{
		"": 1, "GO-1 stdlib v1.2.3 reason": 0, "GO-1 stdlib - reason": 1, "GO-1 stdlib v1.2.2 reason": 1,
		"GO-1 example.com/a v1.2.3 reason": 1, "GO-2 stdlib v1.2.3 reason": 1,
	} {
		list, err := readAccepted("# a comment\n\n" + line + "\n")
		if err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		if bad := judge(&out, list, []fault{{id: "GO-1", module: "stdlib", version: "v1.2.0", fixed: "v1.2.3"}}); bad != want ||
			!strings.Contains(out.String(), "GO-1 in stdlib@v1.2.0") {
			t.Errorf("%q: %d, %s", line, bad, out.String())
		}
	}
}

func TestAccepted(t *testing.T) {
	list, err := readAccepted(accepted)
	if err != nil {
		t.Error(err)
	}
	for id, a := range list {
		if !strings.HasPrefix(id, "GO-") || a.why == "" {
			t.Errorf("%s: %+v", id, a)
		}
	}
	for _, bad := range []string{"GO-1 m v1", "GO-1 m v1 why\nGO-1 m v1 why"} {
		if _, err := readAccepted(bad); err == nil {
			t.Errorf("taken: %q", bad)
		}
	}
}

// The pin has the format of a go.sum line.
func TestPin(t *testing.T) {
	fields := strings.Fields(pin)
	if len(fields) != 3 || fields[0] != "golang.org/x/vulndb" || !strings.HasPrefix(fields[1], "v0.0.0-") ||
		!strings.HasPrefix(fields[2], "h1:") {
		t.Errorf("pin.txt: %q", pin)
	}
	if err := run(nil); err == nil || !strings.Contains(err.Error(), "usage") {
		t.Errorf("without a directory: %v", err)
	}
	if !json.Valid([]byte(loud)) || !json.Valid([]byte(other)) {
		t.Error("the entries of these tests are not JSON")
	}
}
