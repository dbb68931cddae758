package cli_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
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
	s.instance(t, 2, "could mean 25000", "create", "character", "id=c1", "player_id=p2", "currency.gold=25.000")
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
	s.instance(t, 2, `line 602: active is "perhaps": write true or false`, "load", "player", write(append(lines, "q,quentin,perhaps")...))

	// A unique field is checked at the end of its transaction, and its error does not name the row.
	lines[550] = "p549,user3,true"
	s.instance(t, 3, `line 551: username "user3" is taken`, "load", "player", write(lines...))
	s.want(t, 0, []string{"599"}, "db", "sql", "SELECT count(*) FROM player WHERE active")
	s.instance(t, 3, "0 created, 599 skipped, 1 failed", "load", "player", write(lines...), "--resume")
	lines[550] = "p549,user549,true"
	s.instance(t, 0, "1 created, 599 skipped, 0 failed", "load", "player", write(lines...), "--resume")

	s.instance(t, 0, "was deleted", "delete", "player", "p7", "--version", "1")
	s.instance(t, 3, `nothing was loaded, because of line 2: "p0" exists already`, "load", "player", write(lines...))
	s.instance(t, 0, "0 created, 600 skipped (1 deleted since", "load", "player", write(lines...), "--resume")
	s.instance(t, 0, "1 created, 599 skipped", "load", "player", write(lines...), "--resume", "--recreate")

	s.instance(t, 3, `line 2: player "nobody" does not exist`, "load", "character", write(
		`{"id": "c1", "player_id": "p1", "fullname": "Brock", "currency": {"gold": 5}}`,
		`{"id": "c2", "player_id": "nobody", "fullname": "Thora"}`))
	s.want(t, 0, []string{"Brock"}, "instance", "list", "character")
	s.want(t, 0, []string{"load instances", "player: 600 rows", "599 created, 0 skipped, 1 failed"},
		"platform", "show", "--audit", "--json")
}

// announceBacklog tells all clients, until the test ends, that the database has a backlog which is too small to delay users.
func (s servers) announceBacklog(t *testing.T) {
	t.Helper()
	cfg, err := platformfile.Load(s.file)
	if err != nil {
		t.Fatal(err)
	}
	notice, err := proto.Marshal(&rkcyv1.Response{TxnId: make([]byte, len(txn.ID{})), FlowControl: &rkcyv1.FlowControl{}})
	if err != nil {
		t.Fatal(err)
	}
	producer, err := kafka.NewProducer(kafka.Config{Bootstrap: s.kafka})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(producer.Close)
	var sending sync.WaitGroup
	t.Cleanup(sending.Wait)
	sending.Go(func() {
		for supervise.Sleep(t.Context(), 20*time.Millisecond) == nil {
			if err := producer.Send(context.WithoutCancel(t.Context()), cfg.Names().ResponseTopic(), 0, nil, notice); err != nil {
				t.Error(err)
				return
			}
		}
	})
}

func TestLoadYieldsWhileTheDatabaseHasABacklog(t *testing.T) {
	t.Parallel()
	s := runningServers(t)
	// There are two batches, because the first may be submitted before a notice has arrived.
	rows := []byte("id,username\n")
	for i := range 501 {
		rows = fmt.Appendf(rows, "p%d,user%d\n", i, i)
	}
	file := filepath.Join(t.TempDir(), "rows")
	if err := os.WriteFile(file, rows, 0o600); err != nil {
		t.Fatal(err)
	}
	s.announceBacklog(t)
	s.instance(t, 0, "501 created", "load", "player", file)
	// A batch yields for five seconds, and then goes ahead so that the load does not starve.
	s.want(t, 0, []string{"yielded"}, "db", "sql",
		"SELECT CASE WHEN max(rkcy_time) - min(rkcy_time) >= '4.9 s' THEN 'yielded' ELSE 'hurried' END AS load FROM player")
}
