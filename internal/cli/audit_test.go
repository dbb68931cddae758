package cli_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/node"
)

// Updates, pauses and resumes take effect and are recorded in the audit log.
func TestOperatorActionsAreAudited(t *testing.T) {
	s := newServers(t)
	s.want(t, 0, []string{"done: version 1", "acknowledged by 0 members"}, "platform", "update")
	s.want(t, 0, nil, "db", "migrate")
	s.node(t, node.AllRoles())

	for _, c := range []struct {
		words []string
		args  []string
	}{
		{[]string{"--reason"}, []string{"platform", "pause", "character"}},
		{[]string{"exactly one Concern (optionally with a partition)"}, []string{"platform", "pause", "--reason", "x"}},
		{[]string{"exactly one Concern (optionally with a partition)"},
			[]string{"platform", "pause", "character", "--target", "main", "--reason", "x"}},
		{[]string{"-1 is negative"}, []string{"platform", "pause", "--reason", "x", "character", "--", "-1"}},
		{[]string{`did you mean "character"`}, []string{"platform", "pause", "charakter", "--reason", "x"}},
		{[]string{"its partitions are 0 to 1"}, []string{"platform", "pause", "character", "7", "--reason", "x"}},
		{[]string{`no storage target or change handler "mein"`}, []string{"platform", "pause", "--target", "mein", "--reason", "x"}},
		{[]string{"--all: specify a filter"}, []string{"txn", "cancel", "--reason", "x"}},
		{[]string{"--reason"}, []string{"txn", "cancel", "--all"}},
		{[]string{`did you mean "player"`}, []string{"txn", "retry", "--concern", "plaier", "--dry-run"}},
		{[]string{"use 1 to 10000"}, []string{"txn", "cancel", "--all", "--dry-run", "--limit", "-2"}},
		{[]string{"whole number between 0"}, []string{"platform", "update", "--expected-version", "-7"}},
		{[]string{"is negative"}, []string{"platform", "update", "--ack-timeout", "-1s"}},
		{[]string{"--since"}, []string{"platform", "show", "--audit", "--since", "yesterday"}},
		{[]string{"out of range; use 1 to"}, []string{"instance", "show", "--history", "character", "c1", "--limit", "-1"}},
	} {
		s.wantArgs(t, 2, c.words, c.args)
	}
	s.want(t, 3, []string{"is not paused; currently paused: nothing"}, "platform", "resume", "player", "--reason", "x")
	s.want(t, 3, []string{"version 7 is expected, but version 1 is published"}, "platform", "update", "--expected-version", "7")
	s.want(t, 0, []string{"update"}, "platform", "show", "--audit") // the rejected requests are not in the audit log
	if out := s.want(t, 0, nil, "platform", "show", "--audit", "--json").out; strings.Count(out, `"id"`) != 1 {
		t.Errorf("audit: %s", out)
	}

	s.want(t, 0, []string{"Concern character", "bad release"}, "platform", "pause", "character", "--reason", "bad release")
	s.want(t, 0, []string{"partition 1 of Concern player"}, "platform", "pause", "player", "1", "--reason", "hot")
	s.want(t, 1, []string{"error: Concern character was paused", "bad release", "[requests_paused]"}, "status")
	s.want(t, 0, []string{"partition 1 of Concern player"}, "platform", "resume", "character", "--reason", "fixed")
	s.want(t, 0, []string{"nothing is paused"}, "platform", "resume", "player", "1", "--reason", "cold")
	s.shows(t, "", "status") // poll, because storage workers join only after the node is ready

	// A published Concern can never be removed, so an update that adds a Concern unknown to the
	// program is rejected.
	other := s.rewrite(t, "name: character", "name: charakter")
	for _, args := range [][]string{{"platform", "update"}, {"platform", "update", "--dry-run"}, {"platform", "replace", "--yes"}} {
		other.want(t, 2, []string{
			`platform.yaml:3: concerns[1].name: game has no Concern "charakter" (did you mean "character"?); available Concerns:`,
		}, args...)
	}
	// Errors of all kinds are reported together.
	s.rewrite(t, "name: character", "retries: 3, name: charakter").
		want(t, 2, []string{"retries", `game has no Concern "charakter"`}, "platform", "update")
	s.want(t, 0, []string{"nothing to do"}, "platform", "update")

	// Change the configuration, and roll it back.
	longer := s.rewrite(t, "partitions: 2}", "partitions: 2, retention: {dead_letter: 60d}}")
	longer.want(t, 0, []string{"dry run", "change topic", "concerns[", "retention.dead_letter: 60d instead of 30d"},
		"platform", "update", "--dry-run")
	if out := longer.want(t, 0, nil, "status", "--deep").out; strings.Count(out, "not published") != 1 {
		t.Errorf("status reports a change more than once:\n%s", out)
	}
	longer.want(t, 0, []string{"done: version 2", "acknowledged by 1 member"}, "platform", "update",
		"--reason", "more time", "--ack-timeout", "1m")
	s.want(t, 0, []string{"retention.dead_letter: 60d instead of 30d"}, "platform", "show", "--history")
	s.want(t, 0, []string{"done: version 3", "acknowledged by 1 member"}, "platform", "update",
		"--reason", "too long", "--ack-timeout", "1m")
	s.want(t, 3, []string{"version 9 not found; the available versions are 1 to 3"}, "platform", "show", "--version", "9")
	s.want(t, 0, []string{"too long", "more time"}, "platform", "show", "--history")
	s.want(t, 0, []string{"update", "version 3", "pause", "Concern character", "bad release", "hot"},
		"platform", "show", "--audit", "--since", "1h")
	s.want(t, 0, []string{"no transaction matches"}, "txn", "cancel", "--all", "--reason", "none")
	s.want(t, 0, []string{"dry run"}, "txn", "retry", "--all", "--dry-run")
	s.want(t, 0, []string{"the change feed has no changes"}, "instance", "show", "--history", "character", "c1")
	audit := decodeJSON[struct {
		Entries []struct{ Action, Author, Reason string }
	}](t, s.want(t, 0, nil, "platform", "show", "--audit", "--json").out)
	var actions []string
	for _, e := range audit.Entries {
		if e.Author == "" {
			t.Errorf("%v has no author", e)
		}
		actions = append(actions, e.Action)
	}
	if got, want := fmt.Sprint(actions), "[update update resume resume pause pause update]"; got != want {
		t.Errorf("audit %s, want %s", got, want)
	}

	s.want(t, 0, []string{"has no schedules"}, "status", "--schedules")
	paid := s.rewrite(t, "concerns:",
		`schedules: [{name: salary, cron: "@daily", missed: once, method: rpg.v1.RpgService/FundCharacter, request: {id: c1}}]
concerns:`)
	paid.want(t, 0, []string{"add schedule salary: rpg.v1.RpgService/FundCharacter at @daily in UTC"}, "platform",
		"update", "--ack-timeout", "1m")
	paid.want(t, 0, []string{"salary", "waiting", "@daily: UTC"}, "status", "--schedules")
	paid.want(t, 2, []string{`did you mean "salary"`}, "schedule", "run", "salery", "--reason", "x")
	paid.want(t, 2, []string{"--reason"}, "schedule", "run", "salary")
	paid.want(t, 0, []string{"schedule salary", "no money"}, "platform", "pause", "--schedule", "salary", "--reason", "no money")
	paid.want(t, 0, []string{"paused"}, "status", "--schedules")
	paid.want(t, 0, []string{"salary"}, "schedule", "run", "salary", "--reason", "money")
	paid.want(t, 0, []string{"nothing is paused"}, "platform", "resume", "--schedule", "salary", "--reason", "money")
	paid.want(t, 0, []string{"run", "schedule salary"}, "platform", "show", "--audit")
}

// wantArgs is like want, but puts the common flags before a "--" in args.
func (s servers) wantArgs(t *testing.T, code int, words, args []string) {
	t.Helper()
	full := append([]string{}, args...)
	for i, a := range full {
		if a == "--" {
			full = append(append(append([]string{}, full[:i]...), "-f", s.file), full[i:]...)
			break
		}
	}
	if len(full) == len(args) {
		full = append(full, "-f", s.file)
	}
	r := s.game(t.Context(), full...)
	if r.code != code {
		t.Errorf("%v: exit code %d, want %d\n%s%s", args, r.code, code, r.out, r.err)
	}
	for _, w := range words {
		if !strings.Contains(r.out+r.err, w) {
			t.Errorf("%v: the output lacks %q\n%s%s", args, w, r.out, r.err)
		}
	}
}
