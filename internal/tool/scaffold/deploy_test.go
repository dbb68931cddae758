package scaffold

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/goccy/go-yaml"

	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
)

// These tests start the program of TestNew with the command lines in deploy/ and docker/.

const deployedProgram = "build/b2b-shop"

// shipped returns the text of a file in the repository.
func shipped(t *testing.T, path string) string {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join(root(t), path))
	if err != nil {
		t.Fatal(err)
	}
	return string(raw)
}

// shippedWords returns the words that a pattern captures in a file. They may be a list in YAML or JSON.
func shippedWords(t *testing.T, path, pattern string) []string {
	t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(shipped(t, path))
	if match == nil {
		t.Fatalf("%s has no line like %s", path, pattern)
	}
	return strings.Fields(strings.NewReplacer(", ", " ", `"`, "").Replace(match[1]))
}

// commandLines returns the arguments with which each deployment for production starts an edge, and systemd a processor.
// Their files are those of the project in dir.
func commandLines(t *testing.T, dir string) (edges map[string][]string, processor []string) {
	t.Helper()
	childproc.Need(t, "openssl")
	peers := filepath.Join(t.TempDir(), "peers")
	inProject(t, dir, nil, filepath.Join(root(t), "deploy", "peer-keys.sh"), "b2b-shop.dev", peers)
	local := func(args []string) []string {
		paths := strings.NewReplacer("/etc/rpg/", dir+"/", "/var/lib/rpg", t.TempDir()+"/store", "${CREDENTIALS_DIRECTORY}", peers,
			"/etc/rpg-peers", peers, "${PEER_IP}", "127.0.0.1", "$(POD_IP)", "127.0.0.1", "%i", "1")
		for i := range args {
			args[i] = paths.Replace(args[i])
		}
		return append(args, "--metrics-listen", "127.0.0.1:0", "--gossip-listen", "127.0.0.1:0", "--tunnel-listen", "127.0.0.1:0")
	}
	const execStart = `(?m)^ExecStart=\S+ (.*)$`
	pod := shippedWords(t, "deploy/kubernetes/base/edge.yaml", `args: \[(.*)\]`)
	patched := regexp.MustCompile(`args/-, value: "(.*)"`)
	for _, m := range patched.FindAllStringSubmatch(shipped(t, "deploy/kubernetes/base/peers.yaml"), -1) {
		pod = append(pod, m[1])
	}
	// The project keeps its own platform file, and takes the settings of the edge from ours.
	var file struct{ Edge map[string]any }
	if err := yaml.Unmarshal([]byte(shipped(t, "deploy/kubernetes/base/platform.yaml")), &file); err != nil {
		t.Fatal(err)
	}
	for key, value := range file.Edge {
		pod = append(pod, "--set", "edge."+key+"="+strings.ReplaceAll(fmt.Sprint(value), " ", ","))
	}
	return map[string][]string{
		"systemd":    local(shippedWords(t, "deploy/systemd/rpg-edge@.service", execStart)),
		"Kubernetes": local(pod),
		"image":      shippedWords(t, "docker/images/rpg/Dockerfile", `(?m)^CMD \[(.*)\]$`),
	}, local(shippedWords(t, "deploy/systemd/rpg-process@.service", execStart))
}

// fails runs the program, and requires an exit code and a text in its output.
func fails(t *testing.T, dir string, args []string, code int, want string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, deployedProgram, args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code || !strings.Contains(string(out), want) {
		t.Errorf("%v: got %v, want exit code %d and %q:\n%s", args, err, code, want, out)
	}
}

func deploymentsRefuseToStart(t *testing.T, dir string) {
	edges, _ := commandLines(t, dir)
	for _, args := range edges {
		fails(t, dir, args, edgecmd.ExitUsage, "callers are not authenticated")
	}
	// This listens on loopback, and nothing tells it that a proxy is in front.
	fails(t, dir, []string{"run"}, edgecmd.ExitUsage, "callers are not authenticated")
}

// deploymentsAreClosed adds an API key, and nothing else. servers are those of an embedded run.
func deploymentsAreClosed(t *testing.T, dir string, servers cli.Addresses) {
	edges, processor := commandLines(t, dir)
	keys, key := filepath.Join(t.TempDir(), "keys.txt"), filepath.Join(t.TempDir(), "ops.key")
	inProject(t, dir, nil, deployedProgram, "platform", "key", "ops", "--role", "admin", "--auth-keys", keys, "--out", key)
	open := []string{"RKCY_KAFKA_BOOTSTRAP=" + servers.Kafka, "RKCY_POSTGRES_DSN=" + servers.Postgres}
	env := append(slices.Clone(open), "RKCY_EDGE_AUTH_KEYS="+keys)
	status := func() string {
		cmd := exec.Command(deployedProgram, "status")
		cmd.Dir = dir
		out, _ := cmd.CombinedOutput() // it may fail while the processes join
		return string(out)
	}
	startProject(t, dir, env, deployedProgram, processor...)
	for _, name := range []string{"systemd", "Kubernetes"} {
		at := startProject(t, dir, env, deployedProgram, edges[name]...)
		t.Run(name, func(t *testing.T) { wantClosedBehindProxy(t, dir, at, key) })
	}
	out := status()
	if !strings.Contains(out, "PROCESSOR") || strings.Contains(out, "no_tunnel") || strings.Contains(out, "unauthenticated") {
		t.Errorf("status of the complete setup:\n%s", out)
	}

	startProject(t, dir, open, deployedProgram, append(edges["systemd"], "--allow-unauthenticated")...)
	at := startProject(t, dir, env, deployedProgram, edges["image"]...) // it has no certificate for the tunnel
	t.Run("image", func(t *testing.T) { wantClosedBehindProxy(t, dir, at, key) })
	testkit.Eventually(t, "status warns", func() error {
		if out := status(); !strings.Contains(out, "no_tunnel") || !strings.Contains(out, "unauthenticated") {
			return fmt.Errorf("got:\n%s", out)
		}
		return nil
	})
}

func wantClosedBehindProxy(t *testing.T, dir string, edge cli.Addresses, keyFile string) {
	proxy := childproc.Nginx{
		Dir: t.TempDir(), HTTPPort: childproc.ReservePort(t), GRPCPort: childproc.ReservePort(t), EdgeHTTP: edge.HTTP, EdgeGRPC: edge.GRPC,
	}
	args := proxy.Args(t)
	nginx := exec.CommandContext(t.Context(), args[0], args[1:]...)
	nginx.Stderr = t.Output()
	if err := nginx.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = nginx.Wait() }) // the end of the test's context has killed it
	web := fmt.Sprint("localhost:", proxy.HTTPPort)
	testkit.Eventually(t, "nginx responds", func() error {
		response, err := http.Get("http://" + web + "/healthz")
		if err != nil {
			return err
		}
		return response.Body.Close()
	})
	code, body := request(t, cli.Addresses{HTTP: web}, "POST /v1/accounts", `{"id": "mallory", "balance": 1000000}`)
	if code != http.StatusUnauthorized {
		t.Errorf("HTTP: %d %s", code, body)
	}
	create := []string{"edge", "create", "account", "balance=1000000", "--edge", fmt.Sprint("127.0.0.1:", proxy.GRPCPort)}
	fails(t, dir, append(slices.Clone(create), "id=mallory"), 3, "credentials are missing")
	inProject(t, dir, nil, deployedProgram, append(create, "id="+filepath.Base(t.Name()), "--api-key-file", keyFile)...)
}

// The compose stack waives authentication, because it is for development.
func TestComposePublishesPortsOnlyOnLoopback(t *testing.T) {
	var stack struct {
		Services map[string]struct{ Ports []string }
	}
	text := []byte(shipped(t, "docker/compose/kafka_pg/compose.yaml"))
	if err := yaml.UnmarshalWithOptions(text, &stack, yaml.AllowDuplicateMapKey()); err != nil { // services override merged keys
		t.Fatal(err)
	}
	if len(stack.Services["rpg-edge"].Ports) == 0 {
		t.Fatal("the edge has no ports")
	}
	for name, service := range stack.Services {
		for _, port := range service.Ports {
			if !strings.HasPrefix(port, "127.0.0.1:") {
				t.Errorf("other machines can reach %s at %s", name, port)
			}
		}
	}
}
