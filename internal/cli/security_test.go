package cli_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/cli/program"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit/devtls"
)

// A non-loopback address needs TLS and authentication, and one behind a proxy the latter. Each has its own waiver.
func TestUnprotectedAddressIsRejected(t *testing.T) {
	s := servers{kafka: "127.0.0.1:1", postgres: "postgres://u:p@127.0.0.1:1/x", file: filepath.Join(t.TempDir(), "platform.yaml")}
	const concerns = "name: x\nkafka: {bootstrap: \"127.0.0.1:1\"}\nconcerns: [{name: player}, {name: character}]\n" +
		"storage: {targets: [{name: main, dsn: \"postgres://u:p@127.0.0.1:1/x\"}]}\n"
	if err := os.WriteFile(s.file, []byte(concerns), 0o600); err != nil {
		t.Fatal(err)
	}
	ca, err := devtls.New(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	files, err := ca.Server("edge")
	if err != nil {
		t.Fatal(err)
	}
	keys := filepath.Join(t.TempDir(), "keys")
	if err := os.WriteFile(keys, []byte("# nobody yet\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	encrypted := []string{"--set", "edge.tls.cert=" + files.Cert, "--set", "edge.tls.key=" + files.Key}
	known := []string{"--set", "edge.auth.keys=" + keys}
	for _, c := range []struct {
		code  int
		words []string
		args  []string
	}{
		{2, []string{"HTTP 0.0.0.0:0", "callers are not authenticated", "--allow-unauthenticated"},
			[]string{"run", "--role", "edge", "--set", "edge.http=0.0.0.0:0"}},
		{2, []string{"gRPC :0", "not authenticated"}, []string{"run", "--role", "edge", "--set", "edge.grpc=:0", "--allow-plaintext"}},
		{2, []string{"gRPC :0", "not encrypted"}, []string{"run", "--role", "edge", "--set", "edge.grpc=:0", "--allow-unauthenticated"}},
		{2, []string{"callers are not authenticated"},
			append([]string{"run", "--role", "edge", "--set", "edge.http=0.0.0.0:0"}, encrypted...)},
		{2, []string{"not encrypted"}, append([]string{"run", "--role", "edge", "--set", "edge.http=0.0.0.0:0"}, known...)},
		{2, []string{"the portal 0.0.0.0:0"}, append([]string{"run", "--role", "portal", "--portal", "0.0.0.0:0"}, known...)},
		// These pass the address check, but fail because no caller could authenticate.
		{2, []string{"every caller would be rejected"}, append(append([]string{
			"run", "--role", "edge", "--no-gossip", "--set", "edge.http=0.0.0.0:0", "--set", "edge.grpc=:0",
		}, encrypted...), known...)},
		{2, []string{"every caller would be rejected"},
			append(append([]string{"run", "--role", "portal", "--no-gossip", "--portal", "0.0.0.0:0"}, encrypted...), known...)},
		{2, []string{"every caller would be rejected"},
			append([]string{"run", "--role", "edge", "--no-gossip", "--set", "edge.http=0.0.0.0:0", "--allow-plaintext"}, known...)},
		// The metrics endpoint passes the address check, so that it needs no waiver.
		{2, []string{"every caller would be rejected"}, append(append([]string{
			"run", "--role", "edge", "--no-gossip", "--metrics-listen", "0.0.0.0:0",
		}, encrypted...), known...)},
		// An incomplete setting is an error; it does not silently weaken security.
		{2, []string{"edge.tls.key", "is missing"}, []string{"run", "--role", "edge", "--set", "edge.tls.cert=" + files.Cert}},
		{2, []string{"--set: edge.auth.issuers[0].url: is missing"}, []string{
			"run", "--role", "edge", "--set", "edge.auth.issuers.0.jwks=https://id.example/jwks",
			"--set", "edge.auth.issuers.0.audience=a",
		}},
		{2, []string{"--set: edge.auth.issuers[0].url: is missing"},
			[]string{"run", "--role", "edge", "--set", "edge.auth.issuers.0.tenant_claim=org"}},
		{2, []string{"use https"}, []string{"run", "--role", "edge", "--no-gossip", "--set", "edge.auth.issuers.0.url=http://id.example"}},
		{2, []string{"no such file"}, []string{"run", "--role", "edge", "--no-gossip", "--set", "edge.auth.keys=/no/such"}},
		{2, []string{"issuers[0].roles.ops", "\"boss\""}, []string{
			"run", "--role", "edge", "--set", "edge.auth.issuers.0.url=https://id.example",
			"--set", "edge.auth.issuers.0.roles.ops=boss",
		}},
		{2, []string{"unknown flag: --token-file"}, []string{"run", "--role", "edge", "--token-file", "x"}},
	} {
		s.want(t, c.code, c.words, c.args...)
	}
}

func TestKeyCommand(t *testing.T) {
	s := servers{}
	file := filepath.Join(t.TempDir(), "keys")
	if err := os.WriteFile(file, []byte("# those of the game"), 0o600); err != nil { // no trailing newline
		t.Fatal(err)
	}
	for code, args := range map[*int][]string{
		ptr(2): {"platform", "key", "--role", "viewer"},
		ptr(2): {"platform", "key", "a", "--role", "viewr"},
		ptr(2): {"platform", "key", "a b", "--role", "viewer"},
		ptr(2): {"platform", "key", "a"}, ptr(2): {"platform", "key", "a", "--role", "viewer", "--auth-keys", "/no/such/folder/keys"},
	} {
		if r := s.game(t.Context(), args...); r.code != *code || strings.Contains(r.out, "rkcy_") {
			t.Errorf("%v: %+v", args, r)
		}
	}
	one := s.game(t.Context(), "platform", "key", "one", "--role", "viewer", "--auth-keys", file)
	two := s.game(t.Context(), "platform", "key", "two", "--role", "admin", "--auth-keys", file)
	raw, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(strings.TrimSpace(string(raw)), "\n")
	if one.code != 0 || two.code != 0 || len(lines) != 3 || !strings.HasPrefix(lines[1], "one viewer sha256:") ||
		!strings.HasPrefix(lines[2], "two admin sha256:") {
		t.Errorf("%+v %+v\n%s", one, two, raw)
	}
	if strings.Contains(string(raw), strings.TrimSpace(one.out)) {
		t.Error("the file has a key")
	}
	// Without --auth-keys, the command prints the line to add to the keys file along with the key.
	if r := s.game(t.Context(), "platform", "key", "three", "--role", "operator"); !strings.HasPrefix(r.out, "rkcy_") ||
		strings.Count(r.out, "\n") != 1 || !strings.Contains(r.err, "three operator sha256:") {
		t.Errorf("%+v", r)
	}
}

// The key file must not be readable by other users, and an existing file is never overwritten.
func TestKeyFile(t *testing.T) {
	s, dir := servers{}, t.TempDir()
	keys, secret := filepath.Join(dir, "keys"), filepath.Join(dir, "ci.key")
	make := func(flags ...string) result {
		return s.game(t.Context(), append([]string{"platform", "key", "ci", "--role", "submitter"}, flags...)...)
	}
	if r := make("--auth-keys", keys, "--out", secret); r.code != 0 || r.out != "" {
		t.Fatalf("%+v", r)
	}
	info, err := os.Stat(secret)
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", info.Mode(), err)
	}
	text, err := os.ReadFile(secret)
	if err != nil || !strings.HasPrefix(string(text), "rkcy_") {
		t.Errorf("%q, %v", text, err)
	}
	if r := make("--auth-keys", keys, "--out", secret); r.code != 2 {
		t.Errorf("a second key: %+v", r)
	}
	if lines, err := os.ReadFile(keys); err != nil || strings.Count(string(lines), "\n") != 1 {
		t.Errorf("%q, %v", lines, err)
	}
	if r := make("--auth-keys", "/no/such/folder/keys", "--out", filepath.Join(dir, "other")); r.code != 2 {
		t.Errorf("%+v", r)
	}
	if _, err := os.Stat(filepath.Join(dir, "other")); !os.IsNotExist(err) {
		t.Errorf("the key file remains although its hash was not recorded: %v", err)
	}
	// Simulate a shell redirection with ">".
	for mode, code := range map[os.FileMode]int{0o644: 2, 0o600: 0} {
		f, err := os.OpenFile(filepath.Join(t.TempDir(), "out"), os.O_CREATE|os.O_RDWR, mode)
		if err != nil {
			t.Fatal(err)
		}
		root := cli.New(clumsyApp())
		root.SetArgs([]string{"platform", "key", "ci", "--role", "viewer", "--auth-keys", keys})
		root.SetOut(f)
		err = root.ExecuteContext(t.Context())
		info, statErr := f.Stat()
		if program.ExitCode(err) != code || statErr != nil || (info.Size() > 0) != (code == 0) {
			t.Errorf("%o: %v, %d bytes", mode, err, info.Size())
		}
		if err := f.Close(); err != nil {
			t.Error(err)
		}
	}
}

func ptr[T any](v T) *T { return &v }

// The client authenticates to a secured edge with credentials from flags or the environment, and is
// limited to its role.
func TestSecuredEdge(t *testing.T) {
	s := newServers(t)
	s.want(t, 0, nil, "platform", "update")
	s.want(t, 0, nil, "db", "migrate")
	dir := t.TempDir()
	ca, err := devtls.New(dir)
	if err != nil {
		t.Fatal(err)
	}
	files, err := ca.Server("edge")
	if err != nil {
		t.Fatal(err)
	}
	keys := filepath.Join(dir, "keys")
	key := map[string]string{}
	for _, role := range []string{"viewer", "submitter", "operator", "admin"} {
		r := s.game(t.Context(), "platform", "key", "the-"+role, "--role", role, "--auth-keys", keys)
		key[role] = filepath.Join(dir, role+".key-file")
		if err := os.WriteFile(key[role], []byte(r.out), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	config, err := os.OpenFile(s.file, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := config.WriteString("edge: {tls: {cert: " + files.Cert + ", key: " + files.Key + "}, auth: {keys: " +
		keys + "}}\n"); err != nil {
		t.Fatal(err)
	}
	if err := config.Close(); err != nil {
		t.Fatal(err)
	}
	n, _ := s.node(t, node.Roles{Edge: true, Processor: true, Storage: true})

	ask := func(code int, words []string, args ...string) string {
		t.Helper()
		r := s.game(context.Background(), append(args, "--edge", n.GRPCAddr())...)
		if r.code != code {
			t.Errorf("%v: exit code %d, want %d: %s%s", args, r.code, code, r.out, r.err)
		}
		for _, w := range words {
			if !strings.Contains(r.out+r.err, w) {
				t.Errorf("%v: lacks %q: %s%s", args, w, r.out, r.err)
			}
		}
		return r.out
	}
	tls := []string{"--tls-ca", ca.CertFile}
	with := func(role string, args ...string) []string {
		return append(append(args, tls...), "--api-key-file", key[role])
	}
	create := []string{"edge", "create", "player", "id=p1", "username=anna"}
	ask(4, nil, create...) // without TLS
	ask(3, []string{"credentials are missing", "--api-key-file"}, append(create, tls...)...)
	ask(3, []string{"role submitter", "ROLE_REQUIRED", "key:the-viewer"}, with("viewer", create...)...)
	ask(0, []string{"anna"}, with("submitter", create...)...)
	ask(0, []string{"anna"}, with("viewer", "edge", "read", "player", "id=p1")...)
	ask(3, []string{"role operator"}, with("submitter", "txn", "cancel", "019ab000-0000-7000-8000-000000000000")...)

	// The same settings work from the environment.
	t.Setenv("GAME_TLS_CA", ca.CertFile)
	t.Setenv("GAME_API_KEY_FILE", key["viewer"])
	ask(0, []string{"anna"}, "edge", "read", "player", "id=p1")
	// Through an edge, commands give the same results and exit codes as through the brokers.
	s.shows(t, "no transaction holds", "txn", "list") // poll, because the list can lag by one checkpoint
	ask(0, []string{"no transaction holds"}, "txn", "list")
	for _, command := range [][]string{{"txn", "show", "--status"}, {"txn", "show", "--wait", "--timeout", "30s"}} {
		ask(3, []string{"NOT_FOUND", "not found", "expired"}, append(command, "0192a1b2-c3d4-7e5f-8a6b-7c8d9e0f1a2b")...)
	}
	ask(3, []string{"NOT_FOUND"}, "dead-letters", "show", "player", "7")
	ask(3, []string{"role operator"}, "platform", "pause", "player", "--reason", "x")
	t.Setenv("GAME_API_KEY_FILE", key["operator"])
	ask(2, []string{"its partitions are 0 to"}, "platform", "pause", "player", "77", "--reason", "x")
	raw, err := os.ReadFile(key["submitter"])
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("GAME_API_KEY_FILE", "")
	t.Setenv("GAME_API_KEY", strings.TrimSpace(string(raw)))
	ask(0, []string{"berta"}, "edge", "create", "player", "id=p2", "username=berta")

	// Invalid flags are reported before anything is sent.
	ask(2, []string{"give one"}, "edge", "read", "player", "id=p1", "--token-file", key["viewer"], "--api-key-file", key["viewer"])
	ask(2, []string{"no such file"}, "edge", "read", "player", "id=p1", "--token-file", "/no/such")
	ask(2, []string{"must contain only the secret"}, "edge", "read", "player", "id=p1", "--token-file", files.Cert)
	ask(2, []string{"must be given together"}, "edge", "read", "player", "id=p1", "--tls-cert", files.Cert)
	ask(2, []string{"no certificate"}, "edge", "read", "player", "id=p1", "--tls-ca", files.Key)
	t.Setenv("GAME_TLS_CA", "")
	if r := s.game(t.Context(), "edge", "read", "player", "id=p1", "--edge", "192.0.2.1:1"); r.code != 2 ||
		!strings.Contains(r.err, "in the clear") {
		t.Errorf("to another machine: %+v", r)
	}
}
