package problem

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The index of the runbooks is the list of all problems. It must agree with the code that finds and rates them.
func TestRunbooksListEveryReason(t *testing.T) {
	read := func(path string) string {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	listed := map[string]bool{}
	for _, row := range regexp.MustCompile("(?m)^\\| \\[?`(\\w+)`\\S* \\| (\\w+) \\|").
		FindAllStringSubmatch(read("../../../docs/runbooks/README.md"), -1) {
		listed[row[1]] = true
		if got := Severity(row[1]); got != row[2] {
			t.Errorf("%s has the severity %s, but is listed with %s", row[1], got, row[2])
		}
	}
	reason := regexp.MustCompile(`(?:(?:problem\.New|problem\.FromError|\.report)\(|\tReason: |\t(?:stall|Reason)[A-Z]\w+ += )"([a-z_]+)"`)
	for _, dir := range strings.Fields("admin cli control/maintenance engine flows/jobrun flows/trigger node processor telemetry/monitor") {
		files, _ := filepath.Glob("../../" + dir + "/*.go")
		found := false
		for _, file := range slices.DeleteFunc(files, func(f string) bool { return strings.HasSuffix(f, "_test.go") }) {
			for _, m := range reason.FindAllStringSubmatch(read(file), -1) {
				found = true
				if !listed[m[1]] {
					t.Errorf("%s reports %s, which docs/runbooks/README.md does not list", file, m[1])
				}
			}
		}
		if !found {
			t.Errorf("found no reasons in %s", dir)
		}
	}
}
