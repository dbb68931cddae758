package examples

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// As at the start of the README, a player is created on the command line and appears in the
// database.

func TestEmbeddedFirstScreen(t *testing.T) {
	t.Parallel()
	firstScreen(t, programtest.NewEmbedded(t))
}

func TestServersFirstScreen(t *testing.T) {
	t.Parallel()
	firstScreen(t, programtest.NewServers(t))
}

func firstScreen(t *testing.T, s *programtest.Platform) {
	p := s.Start()
	key := "RPG_API_KEY=" + p.Addresses.APIKey // the commands do not run in the directory of the run
	made := programtest.RPG(t, []string{key}, "edge", "create", "player", "username=brock01", "--edge", p.Addresses.GRPC).Want(t, 0)
	lines := strings.Split(made.Stdout, "\n")
	id, found := strings.CutPrefix(lines[0], "id:        ")
	if !found || id == "" {
		t.Fatalf("the answer does not begin with an id: %q", made.Stdout)
	}
	if want := "id:        " + id + "\nusername:  brock01\nactive:    false\nlimits_id: \"\"\nowner:     \"\"\n"; made.Stdout != want {
		t.Errorf("the answer is\n%swant\n%s", made.Stdout, want)
	}
	programtest.RPG(t, []string{key, "RPG_EDGE=" + p.Addresses.GRPC}, "edge", "read", "player", "id="+id).Want(t, 0, "brock01")
	testkit.Eventually(t, "the row", func() error {
		name, err := programtest.Value[string](s, "SELECT username FROM player WHERE id = $1", id)
		if err == nil && name != "brock01" {
			t.Fatalf("the row has username %q", name)
		}
		return err
	})
	ready := "ready http=" + p.Addresses.HTTP + " grpc=" + p.Addresses.GRPC + " kafka=" + p.Addresses.Kafka + " postgres="
	if n := strings.Count(p.Log(), ready); n != 1 {
		t.Errorf("%d lines begin with %q, want 1", n, ready)
	}
	if password := between(p.Addresses.Postgres, ":", "@"); password == "" || strings.Contains(p.Log(), password) {
		t.Error("the database's password is in the log")
	}
	if info, err := os.Stat(p.ReadyFile); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the ready file, which has a password, has mode %v (%v)", info.Mode(), err)
	}
	p.Stop()
}

// between returns the part of a DSN that lies between two delimiters, such as the password.
func between(dsn, from, to string) string {
	_, rest, _ := strings.Cut(dsn, "://")
	_, rest, _ = strings.Cut(rest, from)
	text, _, _ := strings.Cut(rest, to)
	return text
}

// Every request of the game works on the command line.
func TestServersCommandLine(t *testing.T) {
	t.Parallel()
	s := programtest.NewServers(t)
	seeds := filepath.Join(t.TempDir(), "seeds")
	if err := os.WriteFile(seeds, []byte(`
{"method":"CreatePlayer","body":{"player":{"id":"p1","username":"anna"}}}
{"method":"CreatePlayer","body":{"player":{"id":"p2","username":"bert"}}}
{"method":"CreatePlayer","body":{"player":{"id":"p3","username":"carl"}}}
`), 0o600); err != nil {
		t.Fatal(err)
	}
	p := s.Start()
	edge := func(args ...string) programtest.Result {
		return programtest.RPG(t, []string{"RPG_EDGE=" + p.Addresses.GRPC}, append([]string{"edge"}, args...)...)
	}
	edge("batch", "-f", seeds).Want(t, 0)
	edge("read", "player", "id=p2").Want(t, 0, "bert")
	edge("update", "player", "id=p1", "active=true").Want(t, 0, "active:    true", "anna")
	edge("create", "character", "id=c1", "player_id=p1", "fullname=Anna the Able", "currency.gold=10").Want(t, 0, "gold:")
	edge("create", "character", "id=c2", "player_id=p2", "fullname=Bert", "currency.faction_0=5").Want(t, 0)
	edge("fund", "character", "id=c1", "gold=100").Want(t, 0, "110")
	edge("trade", "lhs=c1", "lhs.gold=30", "rhs=c2", "rhs.faction_0=3").Want(t, 0, "80", "30")
	edge("trade", "lhs=c1", "lhs.gold=81", "rhs=c2").Want(t, 3, "FAILED_PRECONDITION", "c1", "80 gold, not 81")
	edge("read", "character", "id=c2", "--json").Want(t, 0, `"gold": "30"`, `"faction_0": "2"`)
	edge("delete", "player", "id=p3").Want(t, 0, "carl")
	edge("read", "player", "id=p3").Want(t, 3, "NOT_FOUND", "p3")
	testkit.Eventually(t, "the row is gone", func() error {
		n, err := programtest.Value[int](s, "SELECT count(*) FROM player WHERE id = 'p3'")
		if err == nil && n != 0 {
			err = fmt.Errorf("%d rows", n)
		}
		return err
	})
	// Sending the file again leaves existing players unchanged, and recreates deleted ones.
	p.Stop()
	p = s.Start()
	edge("batch", "-f", seeds).Want(t, 3, "2 of 3 requests failed")
	edge("read", "player", "id=p1").Want(t, 0, "active:     true")
	edge("read", "player", "id=p3").Want(t, 0, "carl")
	p.Stop()
	edge("read", "player", "id=p1").Want(t, 4, "UNAVAILABLE", p.Addresses.GRPC, "--edge")
}
