package upgrade

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/mod/semver"

	"github.com/rocketcycle/rocketcycle/test/internal/release"
)

// step is an upgrade step of the changelog, as a machine applies it. It is the file testdata/steps/VERSION/NAME.patch:
//
//	Step: the bold words with which the step starts in the changelog, without the period
//	Removes: a name that is gone, as TestNamesRemain prints it
//
//	a patch of examples/, project/ or depot/
//
// Only the first line is required.
type step struct {
	file, version, title string
	removes              []string
	patch                string
}

// stepsSince returns the steps from a release to today's code, by version and then by name.
func stepsSince(t testing.TB, r release.Release) (steps []step) {
	t.Helper()
	files, err := filepath.Glob("testdata/steps/*/*")
	check(t, err)
	for _, file := range files {
		if s := readStep(t, file); compareVersions(s.version, r.Version) > 0 {
			steps = append(steps, s)
		}
	}
	slices.SortStableFunc(steps, func(a, b step) int { return compareVersions(a.version, b.version) })
	return steps
}

func compareVersions(a, b string) int { return semver.Compare("v"+a, "v"+b) }

func readStep(t testing.TB, file string) step {
	t.Helper()
	s := step{file: file, version: filepath.Base(filepath.Dir(file))}
	header, patch, _ := strings.Cut(readFile(t, file), "\n\n")
	s.patch = patch
	for line := range strings.Lines(header) {
		switch key, value, _ := strings.Cut(strings.TrimSpace(line), ": "); key {
		case "Step":
			s.title = value
		case "Removes":
			s.removes = append(s.removes, value)
		default:
			t.Fatalf("%s: %q is neither \"Step: …\" nor \"Removes: …\"; an empty line must precede the patch", file, line)
		}
	}
	if s.title == "" || !semver.IsValid("v"+s.version) {
		t.Fatalf("%s needs a line \"Step: TITLE\", and a directory that is named after a version", file)
	}
	return s
}

// apply patches the Git repository in dir, in which the examples have been renamed.
func (s step) apply(t testing.TB, dir string) {
	t.Helper()
	if strings.TrimSpace(s.patch) == "" {
		return
	}
	patch := filepath.Join(t.TempDir(), filepath.Base(s.file))
	writeFile(t, patch, renameExamples(s.patch))
	release.Run(t, dir, "git", "apply", patch)
}

// listedIn reports whether the upgrade steps of its version include s.
func (s step) listedIn(changelog string) bool {
	_, entry, _ := strings.Cut(changelog, "\n## "+s.version+"\n")
	entry, _, _ = strings.Cut(entry, "\n## ")
	_, steps, _ := strings.Cut(entry, "\n### Upgrade steps\n")
	steps, _, _ = strings.Cut(steps, "\n### ")
	return strings.Contains(steps, "**"+s.title+".**")
}

// A patch that the changelog does not mention would hide a break from users.
func TestStepsAreInChangelog(t *testing.T) {
	changelog := readFile(t, release.Checkout(t), "CHANGELOG.md")
	for _, s := range stepsSince(t, release.Latest()) {
		if !s.listedIn(changelog) {
			t.Errorf("%s: no upgrade step of %s in CHANGELOG.md starts with **%s.**", s.file, s.version, s.title)
		}
	}
	if (step{version: "0.2.0", title: "Cross your fingers"}).listedIn(changelog) {
		t.Error("the changelog seems to list a step that it does not have")
	}
}

// The steps apply, and none of them edits a migration that a user's database has applied.
func TestStepsApply(t *testing.T) {
	t.Parallel()
	r := release.Latest()
	before, after := t.TempDir(), t.TempDir()
	copyPrograms(t, r, before)
	copyPrograms(t, r, after)
	for _, s := range stepsSince(t, r) {
		s.apply(t, after)
	}
	for _, name := range editedMigrations(t, os.DirFS(before), os.DirFS(after)) {
		t.Errorf("a step edits or removes %s; add a new migration instead", name)
	}
}
