package main

import (
	"path"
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
	if err := r.read(strings.NewReader(said), call{flags: []string{"-race"}, env: []string{"A=1"}, kafka: true}); err != nil {
		t.Fatal(err)
	}
	if out.String() != said {
		t.Errorf("the output of go test was altered:\n%s", out.String())
	}
	const do = "A=1 go run -C test ./kafka run -- go test -C .. -count=1 ./"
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

// Every test must be run by push or check, as continuous integration does, and also by at least one
// slice of the full suite, which runs the tests that -short skips.
func TestSlicesCoverEveryPackage(t *testing.T) {
	t.Chdir("../..")
	want, err := packages()
	if err != nil {
		t.Fatal(err)
	}
	for _, tier := range [][]slice{{push, check}, all} {
		got := map[string][]string{} // the -run and -skip flags of each package's calls
		for _, s := range tier {
			for _, c := range s.calls {
				for _, a := range c.command(want, 1) {
					got[a] = append(got[a], strings.Join(c.choice, " "))
				}
			}
		}
		for _, name := range want {
			if !covers(got[module+name], "") {
				t.Errorf("%s is not fully tested by the slices %s…", name, tier[0].name)
			}
		}
	}
}

// covers reports whether one of the choices is the given -run flag, and the others include whatever it skips.
func covers(choices []string, run string) bool {
	return slices.ContainsFunc(choices, func(choice string) bool {
		chosen, skipped, skips := strings.Cut(choice, "-skip ")
		return strings.TrimSpace(chosen) == run && (!skips || covers(choices, "-run "+skipped))
	})
}

// A call without packages would test the current directory, and a repeated package wastes time.
func TestPushTestsEachPackageOnce(t *testing.T) {
	t.Chdir("../..")
	names, err := packages()
	if err != nil {
		t.Fatal(err)
	}
	seen := map[string]bool{}
	for i, c := range slices.Concat(push.calls, check.calls) {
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
			if seen[name] && i < len(push.calls) {
				t.Errorf("%s tests %s again", c.title(), name)
			}
			seen[name] = true
		}
	}
}
