package main

import (
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestReadCollectsRerunCommands(t *testing.T) {
	const said = `ok  	github.com/rocketcycle/rocketcycle/pkg/txn	1.500s
--- FAIL: TestWhole (0.01s)
    a_test.go:9: run it again with -sim.seed=42
        ok       output of a command
--- FAIL: TestParts (0.02s)
    --- PASS: TestParts/good (0.00s)
    --- FAIL: TestParts/a_(b)/c (0.00s)
FAIL
FAIL	github.com/rocketcycle/rocketcycle/pkg/concern	12.000s
ok  	github.com/rocketcycle/rocketcycle/pkg/edge	(cached)
FAIL	github.com/rocketcycle/rocketcycle/internal/kafka [build failed]
FAIL
`
	var out strings.Builder
	r := runner{out: &out}
	failed, err := r.read(strings.NewReader(said), call{flags: []string{"-race"}, env: []string{"A=1"}, brokers: 1})
	if err != nil || !failed {
		t.Fatalf("got %v and %v, want a failed package", failed, err)
	}
	if out.String() != said {
		t.Errorf("the output of go test was altered:\n%s", out.String())
	}
	const do = "A=1 go run -C test ./cmd/kafka run --brokers 1 -- go test -C .. -count=1 ./"
	want := []string{
		do + "pkg/concern -race -sim.seed=42 -run '^TestWhole$'",
		do + `pkg/concern -race -sim.seed=42 -run '^TestParts$/^a_\(b\)$/^c$'`, do + "internal/kafka -race",
	}
	if !slices.Equal(r.again, want) {
		t.Errorf("again:\n%s\nwant:\n%s", strings.Join(r.again, "\n"), strings.Join(want, "\n"))
	}
	if len(r.times) != 2 || r.times[1].name != "pkg/concern" || r.times[1].took.Seconds() != 12 {
		t.Errorf("times: %v", r.times)
	}
}

func TestSummaryNamesCommandThatCouldNotStart(t *testing.T) {
	var out strings.Builder
	r := runner{out: &out, packages: []string{"pkg/txn"}, running: map[versions]*servers{}}
	defer r.stopServers()
	if err := r.test(t.Context(), call{packages: []string{"pkg/txn"}, flags: []string{"-count=many"}}, 1, false); err != nil {
		t.Fatal(err)
	}
	out.Reset()
	if err := r.summary(); err == nil || !strings.Contains(out.String(), "pkg/txn -count=many") {
		t.Errorf("got %v, and the summary %q", err, out.String())
	}
}

// go test refuses to put two binaries of the same name into one directory, and then tests nothing.
func TestKeptBinariesHaveDistinctNames(t *testing.T) {
	t.Chdir("../../..")
	names, err := packages()
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range all {
		for _, c := range s.calls {
			seen := map[string]string{}
			for _, word := range c.command(names, 1) {
				if !c.keep || !strings.HasPrefix(word, module) {
					continue
				}
				if other, taken := seen[path.Base(word)]; taken {
					t.Errorf("%s: %s and %s need separate calls", s.name, other, word)
				}
				seen[path.Base(word)] = word
			}
		}
	}
}

// Packages must precede flags on the command line, because go test passes everything after the
// first flag of the test binary to that binary.
func TestPackagesComeFirst(t *testing.T) {
	for _, s := range all {
		for _, c := range s.calls {
			if len(c.targets) > 0 {
				continue
			}
			command := c.command([]string{"pkg/concern", "test/faults", "test/isolation"}, 1)
			for _, flag := range slices.Concat(c.flags, c.choice) {
				if i := slices.IndexFunc(command,
					func(word string) bool { return strings.HasPrefix(word, module) }); i > slices.Index(command, flag) {
					t.Errorf("%s: %s precedes the packages of %q", s.name, flag, command)
				}
			}
		}
	}
}

// source returns the text of a package's test files.
func source(t *testing.T, pkg string) string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(pkg, "*_test.go"))
	if err != nil {
		t.Fatal(err)
	}
	var all strings.Builder
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		all.Write(text)
	}
	return all.String()
}

// pattern returns the value of the call's flag -run or -skip, split into the parts for tests and for subtests.
func (c call) pattern(flag string) (tests, subtests string) {
	if i := slices.Index(c.choice, flag); i >= 0 {
		tests, subtests, _ = strings.Cut(c.choice[i+1], "/")
	}
	return tests, subtests
}

// runs reports whether the call runs a test, or some of its subtests.
func (c call) runs(pkg, test string) bool {
	if !matches(pkg, c.packages) || matches(pkg, c.but) {
		return false
	}
	skip, subtests := c.pattern("-skip")
	if skip != "" && subtests == "" && regexp.MustCompile(skip).MatchString(test) {
		return false
	}
	run, _ := c.pattern("-run")
	return regexp.MustCompile(run).MatchString(test)
}

// The gate must compile every test, and run it with -short. The full suite must run it once without that flag. A call
// that selects a renamed test would pass without running anything.
func TestSlicesRunEveryTest(t *testing.T) {
	t.Chdir("../../..")
	names, err := packages()
	if err != nil {
		t.Fatal(err)
	}
	short := slices.Concat(quick.calls, check.calls)
	var full []call
	for _, s := range all {
		full = append(full, s.calls...)
	}
	calls, used := slices.Concat(short, scenarios.calls, full), map[string]bool{}
	full = slices.DeleteFunc(full, func(c call) bool { return c.versions != versions{} })
	declaration := regexp.MustCompile(`(?m)^func ((?:Test|Fuzz)\w*)\(\w+ \*testing\.[TF]\)`)
	for _, pkg := range names {
		text := source(t, pkg)
		for _, match := range declaration.FindAllStringSubmatch(text, -1) {
			test := match[1]
			running := func(calls []call) []call {
				return slices.DeleteFunc(slices.Clone(calls), func(c call) bool { return !c.runs(pkg, test) })
			}
			if len(running(short)) == 0 {
				t.Errorf("%s: the gate does not run %s", pkg, test)
			}
			// The fault slices divide the subtests of TestChaos among them.
			if n := len(running(full)); n != 1 && test != "TestChaos" {
				t.Errorf("%s: the full suite runs %s %d times, want once", pkg, test, n)
			}
			for _, c := range running(calls) {
				used[c.title()] = true
				_, subtests := c.pattern("-run")
				for _, name := range regexp.MustCompile(`[\w-]+`).FindAllString(subtests, -1) {
					if !strings.Contains(text, `{"`+name+`", `) {
						t.Errorf("%s: %s has no subtest %s", c.title(), test, name)
					}
				}
			}
		}
	}
	for _, c := range calls {
		if len(c.targets) == 0 && !used[c.title()] {
			t.Errorf("%s runs no test", c.title())
		}
	}
}

// A call without packages would test the current directory, and a repeated package wastes time.
func TestQuickTestsEachPackageOnce(t *testing.T) {
	t.Chdir("../../..")
	names, err := packages()
	if err != nil {
		t.Fatal(err)
	}
	seen := map[string]bool{}
	for i, c := range slices.Concat(quick.calls, check.calls) {
		tested := slices.DeleteFunc(c.command(names, 1), func(word string) bool { return !strings.HasPrefix(word, module) })
		if len(tested) == 0 {
			t.Errorf("%s tests no package", c.title())
		}
		binaries := map[string]bool{}
		for _, name := range tested {
			if binaries[path.Base(name)] {
				t.Errorf("%s has two packages named %s, which go test -o rejects; give one its own call", c.title(), path.Base(name))
			}
			binaries[path.Base(name)] = true
			if seen[name] && i < len(quick.calls) && name != module+"internal/cli" { // push and remainder divide its tests
				t.Errorf("%s tests %s again", c.title(), name)
			}
			seen[name] = true
		}
	}
}
