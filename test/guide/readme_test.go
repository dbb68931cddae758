package guide

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// comment matches a trailing shell comment.
var comment = regexp.MustCompile(`\s+# .*$`)

// The README's sh blocks work against an external broker and database. Commands that call make are
// run with -n (dry run), because they could otherwise run this test recursively.
func TestReadmeCommands(t *testing.T) {
	broker, err := devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{})
	if err != nil {
		t.Fatal(err)
	}
	defer broker.Close()
	program := childproc.Build(t, "examples/rpg")
	own := map[string]string{"RKCY_KAFKA_BOOTSTRAP": broker.Bootstrap(), "RKCY_POSTGRES_DSN": devpostgres.Test(t).NewDatabase(t)}
	env := append(os.Environ(), "RPG="+program, "PATH="+filepath.Dir(program)+string(filepath.ListSeparator)+os.Getenv("PATH"))
	ran := map[string]bool{}
	for _, f := range Fences(t, "README.md") {
		if f.Language != "sh" {
			continue
		}
		for _, line := range f.Text {
			command := strings.TrimSpace(comment.ReplaceAllString(line, ""))
			word, rest, _ := strings.Cut(command, " ")
			switch {
			case command == "":
				continue
			case word == "export":
				for _, assignment := range strings.Fields(rest) {
					name, value, _ := strings.Cut(assignment, "=")
					if name == "PATH" && strings.Contains(value, "/build/bin:") {
						continue // the test has already put its own binary in PATH
					}
					if own[name] == "" || value == "" {
						t.Errorf("%v: %s names no server", f, assignment)
					}
					env = append(env, name+"="+own[name])
				}
				continue
			case word == "make":
				command = "make -n " + rest
			case command == "rpg run":
				grpc, stop := runOn(t, program, env)
				defer stop()
				env = append(env, "RPG_EDGE="+grpc)
				ran[command] = true
				continue
			}
			want := 0
			if strings.HasSuffix(command, " ID") { // substitute the id of a transaction that does not exist
				command, want = strings.TrimSuffix(command, "ID")+txn.NewID().String(), 3
			}
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			cmd := exec.CommandContext(ctx, "sh", "-c", command)
			cmd.Dir, cmd.Env = root, env
			out, err := cmd.CombinedOutput()
			cancel()
			if cmd.ProcessState.ExitCode() != want {
				t.Fatalf("%v: %s: %v, want exit code %d\n%s", f, line, err, want, out)
			}
			ran[word+" "+strings.Split(rest+" ", " ")[0]] = true
		}
	}
	for _, want := range []string{"make run", "make test", "rpg platform", "rpg run", "rpg txn", "examples/rpg/db/init.sh "} {
		if !ran[want] {
			t.Errorf("%q was not run: %v", want, ran)
		}
	}
}

// runOn starts "rpg run" on free ports, and returns its gRPC address and a function that stops it.
func runOn(t *testing.T, program string, env []string) (grpc string, stop func()) {
	t.Helper()
	ready := filepath.Join(t.TempDir(), "ready.json")
	cmd := exec.Command(program, "run", "--set", "edge.http=127.0.0.1:0", "--set", "edge.grpc=127.0.0.1:0",
		"--ready-file", ready)
	cmd.Env, cmd.Stdout, cmd.Stderr = env, t.Output(), t.Output()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	var at struct{ HTTP, GRPC string }
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for late := time.After(2 * time.Minute); at.HTTP == ""; {
		select {
		case <-tick.C:
			if raw, err := os.ReadFile(ready); err == nil && len(raw) > 0 {
				if err := json.Unmarshal(raw, &at); err != nil {
					t.Fatal(err)
				}
			}
		case err := <-ended:
			t.Fatalf("rpg run ended: %v", err)
		case <-late:
			_ = cmd.Process.Kill()
			t.Fatal("rpg run is not ready")
		}
	}
	return at.GRPC, func() {
		if err := cmd.Process.Signal(syscall.SIGINT); err != nil && !errors.Is(err, os.ErrProcessDone) {
			t.Error(err)
		}
		select {
		case err := <-ended:
			if err != nil {
				t.Error(fmt.Errorf("rpg run: %w", err))
			}
		case <-time.After(time.Minute):
			_ = cmd.Process.Kill()
			t.Error("rpg run does not end")
		}
	}
}
