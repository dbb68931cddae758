package cli_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// changed is the JSON output of "platform update".
type changed struct {
	Platform, Environment, Result string
	Version                       int `json:",string"`
	Actions                       []changedAction
	Acknowledged, Missing, Fenced []struct {
		ID, Host  string
		Roles     []string
		StartedMS string `json:"started_ms"`
	}
	Repartition *struct {
		PauseMS int64 `json:"pause_ms,string"`
		Notes   []string
	}
}

type changedAction struct {
	Kind, Topic, Text    string
	Partitions, Replicas int
	Settings             map[string]string
	Changes              []string
}

// change runs an update or a rollback. A rejected command prints no object.
func (s servers) change(t *testing.T, code int, args ...string) changed {
	t.Helper()
	r := s.want(t, code, nil, append([]string{"platform"}, append(args, "--json")...)...)
	if strings.Count(r.out, "\n") != 1 {
		t.Fatalf("%v: not one object: %s", args, r.out)
	}
	c := decodeJSON[changed](t, r.out)
	if c.Actions == nil || c.Acknowledged == nil || c.Missing == nil || c.Fenced == nil {
		t.Errorf("%v: a list is null: %s", args, r.out)
	}
	return c
}

// Commands that change or show the platform support --json.
func TestPlatformCommandsPrintJSON(t *testing.T) {
	t.Parallel()
	s := newServers(t)
	type tables struct{ Target, State, Error string }
	if got := decodeJSON[[]tables](t, s.want(t, 3, []string{"db migrate"}, "db", "migrate", "--check", "--json").out); len(got) != 1 ||
		got[0].Target != "main" || got[0].State != "different" || !strings.Contains(got[0].Error, "player") {
		t.Errorf("tables that are missing: %+v", got)
	}
	s.want(t, 0, nil, "db", "migrate")
	if got := decodeJSON[[]tables](t, s.want(t, 0, nil, "db", "migrate", "--check", "--json").out); len(got) != 1 ||
		got[0] != (tables{"main", "ok", ""}) {
		t.Errorf("tables: %+v", got)
	}
	dry := s.change(t, 0, "update", "--dry-run")
	if last := dry.Actions[len(dry.Actions)-1]; dry.Result != "dry_run" || dry.Version != 0 || dry.Environment != "dev" ||
		last.Kind != "publish" || !slices.Contains(last.Changes, "add Concern player with 2 partitions") {
		t.Errorf("a dry run: %+v", dry)
	}
	if first := dry.Actions[0]; first.Kind != "create topic" || first.Partitions < 1 || first.Replicas != 1 ||
		!strings.Contains(first.Text, first.Topic) {
		t.Errorf("the first action: %+v", first)
	}
	s.want(t, 3, []string{"no configuration"}, "platform", "show")
	if c := s.change(t, 0, "update"); c.Result != "published" || c.Version != 1 || len(c.Actions) != len(dry.Actions) {
		t.Errorf("an update: %+v", c)
	}
	if c := s.change(t, 0, "update"); c.Result != "nothing_to_do" || c.Version != 1 || len(c.Actions) != 0 {
		t.Errorf("once more: %+v", c)
	}
	if r := s.want(t, 3, nil, "platform", "update", "--expected-version", "7", "--json"); strings.Contains(r.out, "{") {
		t.Errorf("a rejected command printed an object: %s", r.out)
	}
	s.node(t, node.AllRoles())
	longer := s.rewrite(t, "partitions: 2}", "partitions: 2, retention: {dead_letter: 60d}}")
	c := longer.change(t, 0, "update", "--ack-timeout", "1m")
	if len(c.Acknowledged) != 1 || c.Acknowledged[0].ID == "" || !slices.Contains(c.Acknowledged[0].Roles, "edge") ||
		c.Acknowledged[0].StartedMS == "" || c.Version != 2 {
		t.Errorf("an update with a process: %+v", c)
	}
	if i := slices.IndexFunc(c.Actions, func(a changedAction) bool {
		return a.Kind == "change topic" && a.Settings["retention.ms"] == "5184000000"
	}); i < 0 {
		t.Errorf("no topic is changed: %+v", c.Actions)
	}
	s.want(t, 0, []string{"retention: storage 7d, dead letters 60d", "storage targets: main"}, "platform", "show")
	if c := s.change(t, 0, "update", "--ack-timeout", "1m"); c.Result != "published" || c.Version != 3 || len(c.Acknowledged) != 1 {
		t.Errorf("a rollback: %+v", c)
	}
	history := decodeJSON[struct {
		Versions []struct{ Changes []string }
	}](t, s.want(t, 0, nil, "platform", "show", "--history", "--json").out).Versions
	if len(history) != 3 || len(history[2].Changes) == 0 {
		t.Errorf("history: %+v", history)
	}
	more := s.rewrite(t, "partitions: 2}", "partitions: 3}")
	if c := more.change(t, 0, "update", "--ack-timeout", "1m"); c.Version != 4 || c.Repartition == nil ||
		c.Repartition.PauseMS <= 0 || len(c.Repartition.Notes) < 2 || len(c.Acknowledged) != 1 {
		t.Errorf("another number of partitions: %+v", c)
	}
	shown := decodeJSON[struct {
		Version string
		Config  struct {
			Concerns []struct{ Partitions int }
		}
	}](t, s.want(t, 0, []string{`"replication_factor":1`}, "platform", "show", "--json").out)
	if shown.Version != "4" || shown.Config.Concerns[0].Partitions != 3 {
		t.Errorf("show: %+v", shown)
	}
}

// A process that does not acknowledge a version in time is reported and fenced, but the version is
// still published.
func TestUpdateFencesUnacknowledgedMember(t *testing.T) {
	t.Parallel()
	s := newServers(t)
	s.want(t, 0, nil, "platform", "update")
	cfg, err := platformfile.Load(s.file)
	if err != nil {
		t.Fatal(err)
	}
	join := func(id string, edge uint64) {
		t.Helper()
		m := registry.NewMembership(kafka.Config{Bootstrap: s.kafka}, cfg.Names(),
			&rkcyv1.Member{Id: id, Roles: []string{"edge"}, Host: "elsewhere", Edge: edge}, 10*time.Second)
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- m.Run(ctx) }()
		t.Cleanup(func() { stop(); <-done })
		select {
		case <-m.Joined():
		case err := <-done:
			t.Fatal(err)
		}
	}
	join("deaf", 7)
	longer := s.rewrite(t, "partitions: 2}", "partitions: 2, retention: {dead_letter: 60d}}")
	c := longer.change(t, 4, "update", "--ack-timeout", "100ms")
	if c.Result != "published" || c.Version != 2 || len(c.Missing) != 1 || c.Missing[0].ID != "deaf" ||
		c.Missing[0].Host != "elsewhere" || len(c.Fenced) != 1 || len(c.Acknowledged) != 0 {
		t.Errorf("an update with an unresponsive member: %+v", c)
	}
	join("numb", 8) // an already fenced process is not reported again
	s.want(t, 4, []string{
		"done: version 3", "not acknowledged: numb", "fenced: transactions from numb", "1 member did not acknowledge it in time",
	}, "platform", "update", "--ack-timeout", "100ms")
	s.want(t, 0, []string{"fence", "deaf", "version 2 was not acknowledged"}, "platform", "show", "--audit")
}
