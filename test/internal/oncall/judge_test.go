package oncall

import (
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// The negative controls: an outage that status or the shipped rules miss fails the test.
func TestJudgeDetectsUnnoticedOutages(t *testing.T) {
	t.Chdir("..") // the path of the rules is relative to a suite, which is two levels below the repository
	if _, err := exec.LookPath("promtool"); err != nil {
		t.Skip(err)
	}
	healthy := map[string]string{`rkcy_platform_version{instance="a",}`: "1", `rkcy_edge_in_flight{instance="a",}`: "0"}
	with := func(name string) map[string]string {
		samples := map[string]string{name: "1"}
		maps.Copy(samples, healthy)
		return samples
	}
	stalled := with(`rkcy_problems{instance="a",severity="critical",reason="requests_failing"}`)
	repeat := func(n int, r round) []round { return slices.Repeat([]round{r}, n) }
	quiet := repeat(2, round{served: 100, samples: healthy})
	for _, c := range []struct {
		name   string
		rounds []round
		want   string
	}{
		{"noticed", repeat(pageRounds, round{failed: 9, red: true, samples: stalled}), ""},
		{"no process", repeat(pageRounds, round{failed: 9, red: true}), ""},
		{"short", repeat(noticeRounds-1, round{failed: 9, samples: healthy}), ""},
		{"green status", repeat(noticeRounds, round{failed: 9, samples: stalled}), "status was never red"},
		{"no alert", repeat(noticeRounds, round{failed: 9, served: 20, red: true, samples: healthy}), "no alert was pending"},
		{"only a ticket", repeat(noticeRounds, round{failed: 9, red: true, samples: with(`rkcy_problems{severity="error"}`)}),
			"no alert was pending"},
		{"late alert", slices.Concat(
			repeat(pageRounds-2, round{failed: 9, red: true, samples: healthy}), repeat(20, round{failed: 9, samples: stalled}),
		), "no alert fired; pending: [requests_failing]"},
		{"alert before the outage", slices.Concat(
			repeat(pageRounds, round{served: 9, samples: stalled}), repeat(noticeRounds, round{failed: 9, red: true, samples: healthy}),
		), "no alert was pending"},
		{"clients wait for their deadlines", slices.Concat(
			repeat(1, round{failed: 9, waiting: 9, samples: healthy}), repeat(noticeRounds, round{waiting: 9, samples: healthy}),
		), "status was never red"},
	} {
		t.Run(c.name, func(t *testing.T) {
			err := judge(slices.Concat(quiet, c.rounds, quiet), shippedRules(t))
			if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}
