package health

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

func TestRunbooksListEveryKindWithItsSeverity(t *testing.T) {
	text, err := os.ReadFile("../../../docs/runbooks/README.md")
	if err != nil {
		t.Fatal(err)
	}
	listed := map[string]string{}
	severityRow := regexp.MustCompile(`(?m)^\| (critical|error|warning|info) \|.*\| (.*) \|$`)
	for _, row := range severityRow.FindAllStringSubmatch(string(text), -1) {
		for name := range strings.SplitSeq(row[2], ", ") {
			listed[strings.Trim(name, "`")] = row[1]
		}
	}
	for _, k := range kinds {
		if listed[k.Name] != k.Severity {
			t.Errorf("%s has the severity %q, but is listed with %q", k.Name, k.Severity, listed[k.Name])
		}
		delete(listed, k.Name)
	}
	for name := range listed {
		t.Errorf("%s is listed, but not declared", name)
	}
}
