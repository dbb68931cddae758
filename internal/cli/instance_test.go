package cli_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/node"
)

// runningServers returns servers on which all roles are running.
func runningServers(t *testing.T) servers {
	t.Helper()
	s := newServers(t)
	s.want(t, 0, nil, "platform", "update")
	s.want(t, 0, nil, "db", "migrate")
	s.node(t, node.AllRoles())
	return s
}

// instance runs a subcommand of "instance" with a reason, and checks its exit code and a part of its output.
func (s servers) instance(t *testing.T, code int, output string, args ...string) {
	t.Helper()
	s.want(t, code, []string{output}, append(append([]string{"instance"}, args...), "--reason", "ticket 7")...)
}

func TestEditRunsBuiltInCommandsAndAuditsNoValues(t *testing.T) {
	t.Parallel()
	s := runningServers(t)
	s.instance(t, 0, `player "p1" has version 1`, "create", "player", "id=p1", "username=anna", "active=true")
	s.instance(t, 0, "done, audit entry", "create", "player", "--values", `{"id": "p2", "username": "berta"}`)
	s.instance(t, 3, "already exists", "create", "player", "id=p1", "username=carla")

	// Validation and unique fields apply.
	s.instance(t, 3, "is taken", "update", "player", "p1", "username=berta", "--version", "1")
	s.instance(t, 2, "username is missing", "update", "player", "p1", "username=", "--version", "1")
	s.instance(t, 0, "has version 2", "update", "player", "p1", "username=carla", "--version", "1")
	s.want(t, 0, []string{"carla", `"active":true`}, "instance", "show", "player", "p1")
	s.instance(t, 0, "has version 2", "update", "player", "p2", "username=anna", "--version", "1")

	s.instance(t, 3, "has changed since it was shown", "update", "player", "p1", "username=dora", "--version", "1")
	s.instance(t, 3, "has changed since it was shown", "delete", "player", "p1", "--version", "1")
	s.instance(t, 0, "was deleted", "delete", "player", "p1", "--version", "2")
	s.instance(t, 3, "does not exist", "delete", "player", "p1", "--version", "2")

	s.instance(t, 2, "--version", "delete", "player", "p2")
	s.instance(t, 2, `did you mean "username"`, "update", "player", "p2", "usernam=x", "--version", "2")
	s.instance(t, 2, "the platform maintains", "delete", "player_username", "anna", "--version", "1")
	s.want(t, 2, []string{"--reason"}, "instance", "delete", "player", "p2", "--version", "2")

	log := s.want(t, 0, []string{
		"create instance", `player \"p1\": id, username, active`, "update instance", "delete instance",
		"ticket 7", "failed: ALREADY_EXISTS",
	}, "platform", "show", "--audit", "--json")
	for _, value := range []string{"anna", "berta", "carla", "dora"} {
		if strings.Contains(log.out, value) {
			t.Errorf("the audit log has the value %s:\n%s", value, log.out)
		}
	}
}

func TestLoadNamesBadLinesAndResumes(t *testing.T) {
	t.Parallel()
	s := runningServers(t)
	write := func(lines ...string) string {
		file := filepath.Join(t.TempDir(), "rows")
		if err := os.WriteFile(file, []byte(strings.Join(lines, "\n")), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	lines := []string{"id,username,active"}
	for i := range 600 {
		lines = append(lines, fmt.Sprintf("p%d,user%d,true", i, i))
	}
	s.instance(t, 2, "line 602: invalid value for bool", "load", "player", write(append(lines, "q,quentin,perhaps")...))

	// A unique field is checked at the end of its transaction, and its error does not name the row.
	lines[550] = "p549,user3,true"
	s.instance(t, 3, `line 551: username "user3" is taken`, "load", "player", write(lines...))
	s.want(t, 0, []string{"599"}, "db", "sql", "SELECT count(*) FROM player WHERE active")
	s.instance(t, 3, "0 created, 599 skipped, 1 failed", "load", "player", write(lines...), "--resume")
	lines[550] = "p549,user549,true"
	s.instance(t, 0, "1 created, 599 skipped, 0 failed", "load", "player", write(lines...), "--resume")

	s.instance(t, 3, `line 2: player "nobody" does not exist`, "load", "character", write(
		`{"id": "c1", "player_id": "p1", "fullname": "Brock", "currency": {"gold": 5}}`,
		`{"id": "c2", "player_id": "nobody", "fullname": "Thora"}`))
	s.want(t, 0, []string{"Brock"}, "instance", "list", "character")
	s.want(t, 0, []string{"load instances", "player: 600 rows", "599 created, 0 skipped, 1 failed"},
		"platform", "show", "--audit", "--json")
}
