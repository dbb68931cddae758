package releases

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// silent is an address at which nothing listens. Unlike a recently freed port, a port below 1024 is
// never assigned to another test's server.
const silent = "127.0.0.1:9"

func TestBrokerDownAtStart(t *testing.T) {
	t.Parallel()
	s := programtest.NewPlatform(t)
	s.Kafka, s.DSN = silent, "postgres://nobody:x@"+silent+"/none"
	s.RefusedStart(4, "UNAVAILABLE", s.Kafka)
	programtest.RPG(t, s.Env(), "platform", "update", "-f", s.File, "--timeout", "2s").Want(t, 4, "UNAVAILABLE", s.Kafka)
	programtest.RPG(t, s.Env(), "platform", "show", "-f", s.File, "--timeout", "2s").Want(t, 4, "UNAVAILABLE", s.Kafka)
	programtest.RPG(t, s.Env(), "db", "migrate", "-f", s.File).Want(t, 4, "UNAVAILABLE")
	programtest.RPG(t, s.Env(), "db", "migrate", "--check", "-f", s.File).Want(t, 4, "UNAVAILABLE")
}

func TestServersNeverPublished(t *testing.T) {
	t.Parallel()
	s := programtest.NewBareServers(t)
	s.DSN = devpostgres.Test(t).NewDatabase(t)
	s.RefusedStart(3, s.Name, "platform update")
	programtest.RPG(t, s.Env(), "platform", "show", "-f", s.File).Want(t, 3, s.Name, "platform update")
}

func TestServersTablesMissing(t *testing.T) {
	t.Parallel()
	s := programtest.NewBareServers(t)
	s.DSN = devpostgres.Test(t).NewDatabase(t)
	programtest.RPG(t, s.Env(), "platform", "update", "-f", s.File).Want(t, 0)
	s.RefusedStart(3, "player", "character", "db migrate")
	programtest.RPG(t, s.Env(), "db", "migrate", "--check", "-f", s.File).Want(t, 3, "player", "character", "db migrate")
	// The example's script creates the tables, and is idempotent.
	script := filepath.Join("..", "..", "examples", "rpg", "db", "init.sh")
	for range 2 {
		cmd := exec.CommandContext(t.Context(), script, "-f", s.File, "--set", "storage.targets.main.dsn="+s.DSN)
		cmd.Env = append(cmd.Environ(), "RPG="+programtest.BuildRPG(t))
		if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "main: up to date") {
			t.Fatalf("%v: %s", err, out)
		}
	}
	programtest.RPG(t, s.Env(), "db", "migrate", "--check", "-f", s.File).Want(t, 0, "the schema is up to date")
	s.Start().Stop()
}

// "run --update" publishes the platform and creates the tables.
func TestServersRunUpdate(t *testing.T) {
	t.Parallel()
	s := programtest.NewBareServers(t)
	s.DSN = devpostgres.Test(t).NewDatabase(t)
	p := s.Start("--update")
	programtest.CreatePlayer(t, p.Client(), "p1")
	s.AwaitPlayer("p1", "first", 1)
	p.Stop()
}

func TestWrongPlatformFile(t *testing.T) {
	t.Parallel()
	s := programtest.NewPlatform(t)
	s.Kafka, s.DSN = silent, "postgres://nobody:x@"+silent+"/none"
	s.WriteFile(`name: Bad Name
colour: red
concerns:
  - name: player
    partitions: 0x
  - name: player
storage:
  targets:
    - name: main
      role: oracle
processor:
  workers: 1000
`)
	words := []string{"Bad Name", "colour", "partitions", "player", "oracle", "1000", s.File + ":"}
	s.RefusedStart(2, words...)
	for _, command := range [][]string{{"platform", "update"}, {"platform", "show"}, {"db", "migrate"}, {"db", "migrate", "--check"}} {
		programtest.RPG(t, s.Env(), append(command, "-f", s.File)...).Want(t, 2, words...)
	}
	programtest.RPG(t, s.Env(), "run", "-f", filepath.Join(t.TempDir(), "nowhere.yaml")).Want(t, 2, "nowhere.yaml", "does not exist")
}

// A process does not start if the published platform lacks one of its Concerns.
func TestServersOtherApplication(t *testing.T) {
	t.Parallel()
	s := programtest.NewBareServers(t)
	s.DSN = devpostgres.Test(t).NewDatabase(t)
	s.WriteFile(fmt.Sprintf("name: %s\nconcerns: [{name: player}, {name: monster}]\nstorage: {targets: [{name: main}]}\n", s.Name))
	programtest.RPG(t, s.Env(), "platform", "update", "-f", s.File).Want(t, 2, `has no Concern "monster"`)
	programtest.RPG(t, s.Env(), "platform", "show", "-f", s.File).Want(t, 3, "no configuration")
	// Publish it as another program would.
	cfg, err := platformfile.Load(s.File)
	if err != nil {
		t.Fatal(err)
	}
	u, err := rollout.PrepareUpdate(t.Context(), kafka.Config{Bootstrap: s.Kafka}, cfg)
	if err == nil {
		_, err = u.Apply(t.Context(), "test")
	}
	if err != nil {
		t.Fatal(err)
	}
	programtest.RPG(t, s.Env(), "db", "migrate", "-f", s.File).Want(t, 0)
	s.RefusedStart(3, "character", "platform update")
}

func TestServersPlatformUpdate(t *testing.T) {
	t.Parallel()
	s := programtest.NewBareServers(t)
	update := func(args ...string) programtest.Result {
		return programtest.RPG(t, s.Env(), append([]string{"platform", "update", "-f", s.File}, args...)...)
	}
	topic := s.Names().ProcessTopic("player")
	for range 2 { // a dry run changes nothing, so a second one prints the same
		update("--dry-run").Want(t, 0, "create topic "+topic+" (partitions 4", "publish version 1", "nothing was done")
	}
	update().Want(t, 0, "create topic "+topic, "done: version 1 of "+s.Name)
	update().Want(t, 0, "nothing to do", "version 1")
	update("--dry-run").Want(t, 0, "nothing to do")
	programtest.RPG(t, s.Env(), "platform", "show", "-f", s.File).Want(t, 0, s.Name+" in dev, version 1", "player", "character",
		"4 partitions", "generation 0001")
	programtest.RPG(t, s.Env(), "platform", "show", "-f", s.File, "--json").Want(t, 0, `"version"`, s.Name)
	// The flag overrides the environment variable, which overrides the file.
	programtest.RPG(t, []string{"RKCY_KAFKA_BOOTSTRAP=" + silent}, "platform", "show", "-f", s.File,
		"--set", "kafka.bootstrap="+s.Kafka).Want(t, 0, s.Name)
	programtest.RPG(t, nil, "platform", "show", "-f", s.File).Want(t, 2, "kafka.bootstrap", "RKCY_KAFKA_BOOTSTRAP")
	// A file that omits Concerns and partition counts keeps the published ones.
	s.WriteFile(fmt.Sprintf("name: %s\nconcerns: [{name: player}]\nstorage: {targets: [{name: main}]}\n", s.Name))
	update().Want(t, 0, "nothing to do")
	programtest.RPG(t, s.Env(), "platform", "show", "-f", s.File).Want(t, 0, "version 1")
}
