package e2e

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
)

// silent is an address at which nothing listens. Unlike a recently freed port, a port below 1024 is
// never assigned to another test's server.
const silent = "127.0.0.1:9"

// refusedStart starts a process, and expects it to exit with the given code and a message that
// contains all the words.
func (s *system) refusedStart(code int, words ...string) {
	s.t.Helper()
	p := s.launch()
	if got := p.exit(); got != code {
		s.t.Errorf("exit code %d, want %d", got, code)
	}
	for _, w := range words {
		if !strings.Contains(p.log(), w) {
			s.t.Errorf("the message lacks %q:\n%s", w, p.log())
		}
	}
}

func TestBrokerDownAtStart(t *testing.T) {
	t.Parallel()
	s := newSystem(t)
	s.kafka, s.dsn = silent, "postgres://nobody:x@"+silent+"/none"
	s.refusedStart(4, "UNAVAILABLE", s.kafka)
	rpg(t, s.env(), "platform", "update", "-f", s.file, "--timeout", "2s").want(t, 4, "UNAVAILABLE", s.kafka)
	rpg(t, s.env(), "platform", "show", "-f", s.file, "--timeout", "2s").want(t, 4, "UNAVAILABLE", s.kafka)
	rpg(t, s.env(), "db", "migrate", "-f", s.file).want(t, 4, "UNAVAILABLE")
	rpg(t, s.env(), "db", "migrate", "--check", "-f", s.file).want(t, 4, "UNAVAILABLE")
}

func TestServersNeverPublished(t *testing.T) {
	t.Parallel()
	s := newBareServers(t)
	s.dsn = devpostgres.Test(t).NewDatabase(t)
	s.refusedStart(3, s.name, "platform update")
	rpg(t, s.env(), "platform", "show", "-f", s.file).want(t, 3, s.name, "platform update")
}

func TestServersTablesMissing(t *testing.T) {
	t.Parallel()
	s := newBareServers(t)
	s.dsn = devpostgres.Test(t).NewDatabase(t)
	rpg(t, s.env(), "platform", "update", "-f", s.file).want(t, 0)
	s.refusedStart(3, "player", "character", "db migrate")
	rpg(t, s.env(), "db", "migrate", "--check", "-f", s.file).want(t, 3, "player", "character", "db migrate")
	// The example's script creates the tables, and is idempotent.
	script := filepath.Join("..", "..", "examples", "rpg", "db", "init.sh")
	for range 2 {
		cmd := exec.CommandContext(t.Context(), script, "-f", s.file, "--set", "storage.targets.main.dsn="+s.dsn)
		cmd.Env = append(cmd.Environ(), "RPG="+program(t))
		if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "main: up to date") {
			t.Fatalf("%v: %s", err, out)
		}
	}
	rpg(t, s.env(), "db", "migrate", "--check", "-f", s.file).want(t, 0, "the schema is up to date")
	s.start().stop()
}

// "run --update" publishes the platform and creates the tables.
func TestServersRunUpdate(t *testing.T) {
	t.Parallel()
	s := newBareServers(t)
	s.dsn = devpostgres.Test(t).NewDatabase(t)
	p := s.start("--update")
	create(t, p.client(), "p1")
	s.awaitPlayer("p1", "first", 1)
	p.stop()
}

func TestWrongPlatformFile(t *testing.T) {
	t.Parallel()
	s := newSystem(t)
	s.kafka, s.dsn = silent, "postgres://nobody:x@"+silent+"/none"
	s.write(`name: Bad Name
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
	words := []string{"Bad Name", "colour", "partitions", "player", "oracle", "1000", s.file + ":"}
	s.refusedStart(2, words...)
	for _, command := range [][]string{{"platform", "update"}, {"platform", "show"}, {"db", "migrate"}, {"db", "migrate", "--check"}} {
		rpg(t, s.env(), append(command, "-f", s.file)...).want(t, 2, words...)
	}
	rpg(t, s.env(), "run", "-f", filepath.Join(t.TempDir(), "nowhere.yaml")).want(t, 2, "nowhere.yaml", "does not exist")
}

// A process does not start if the published platform lacks one of its Concerns.
func TestServersOtherApplication(t *testing.T) {
	t.Parallel()
	s := newBareServers(t)
	s.dsn = devpostgres.Test(t).NewDatabase(t)
	s.write(fmt.Sprintf("name: %s\nconcerns: [{name: player}, {name: monster}]\nstorage: {targets: [{name: main}]}\n", s.name))
	rpg(t, s.env(), "platform", "update", "-f", s.file).want(t, 2, `has no Concern "monster"`)
	rpg(t, s.env(), "platform", "show", "-f", s.file).want(t, 3, "no configuration")
	// Publish it as another program would.
	cfg, err := platformfile.Load(s.file)
	if err != nil {
		t.Fatal(err)
	}
	u, err := rollout.PrepareUpdate(t.Context(), kafka.Config{Bootstrap: s.kafka}, cfg)
	if err == nil {
		_, err = u.Apply(t.Context(), "test")
	}
	if err != nil {
		t.Fatal(err)
	}
	rpg(t, s.env(), "db", "migrate", "-f", s.file).want(t, 0)
	s.refusedStart(3, "character", "platform update")
}

func TestServersPlatformUpdate(t *testing.T) {
	t.Parallel()
	s := newBareServers(t)
	update := func(args ...string) result {
		return rpg(t, s.env(), append([]string{"platform", "update", "-f", s.file}, args...)...)
	}
	topic := s.names().ProcessTopic("player")
	for range 2 { // a dry run changes nothing, so a second one prints the same
		update("--dry-run").want(t, 0, "create topic "+topic+" (partitions 4", "publish version 1", "nothing was done")
	}
	update().want(t, 0, "create topic "+topic, "done: version 1 of "+s.name)
	update().want(t, 0, "nothing to do", "version 1")
	update("--dry-run").want(t, 0, "nothing to do")
	rpg(t, s.env(), "platform", "show", "-f", s.file).want(t, 0, s.name+" in dev, version 1", "player", "character",
		"4 partitions", "generation 0001")
	rpg(t, s.env(), "platform", "show", "-f", s.file, "--json").want(t, 0, `"version"`, s.name)
	// The flag overrides the environment variable, which overrides the file.
	rpg(t, []string{"RKCY_KAFKA_BOOTSTRAP=" + silent}, "platform", "show", "-f", s.file,
		"--set", "kafka.bootstrap="+s.kafka).want(t, 0, s.name)
	rpg(t, nil, "platform", "show", "-f", s.file).want(t, 2, "kafka.bootstrap", "RKCY_KAFKA_BOOTSTRAP")
	// A file that omits Concerns and partition counts keeps the published ones.
	s.write(fmt.Sprintf("name: %s\nconcerns: [{name: player}]\nstorage: {targets: [{name: main}]}\n", s.name))
	update().want(t, 0, "nothing to do")
	rpg(t, s.env(), "platform", "show", "-f", s.file).want(t, 0, "version 1")
}
