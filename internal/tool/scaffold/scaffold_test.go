package scaffold

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"go/version"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/mod/modfile"

	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

func TestMain(m *testing.M) {
	os.Setenv("GOTOOLCHAIN", "local") // a new project would download the one that it asks for
	os.Exit(devpostgres.Main(m))
}

// root returns the repository's root directory.
func root(t *testing.T) string {
	t.Helper()
	at, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}
	return at
}

func TestNewRejectsInvalidArguments(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	full := filepath.Dir(write("full/something", ""))
	file := write("file", "")
	other := filepath.Dir(write("other/go.mod", "module example.com/other\n"))
	checkout := root(t)
	for name, c := range map[string]struct {
		name, module, dir, replace string
		want                       []string
	}{
		"as it must be":     {"ticket-shop", "example.com/shop", filepath.Join(dir, "new"), checkout, nil},
		"upper case":        {"Ledger", "", filepath.Join(dir, "a"), checkout, []string{`"Ledger"`, "lowercase"}},
		"nothing":           {"", "", filepath.Join(dir, "a"), checkout, []string{"name"}},
		"a path":            {"a/b", "", filepath.Join(dir, "a"), checkout, []string{`"a/b"`}},
		"two hyphens":       {"a--b", "", filepath.Join(dir, "a"), checkout, []string{`"a--b"`}},
		"hyphen at the end": {"a-", "", filepath.Join(dir, "a"), checkout, []string{`"a-"`}},
		"not UTF-8":         {"a\xff", "", filepath.Join(dir, "a"), checkout, []string{`\xff`}},
		"too long":          {strings.Repeat("a", maxName+1), "", filepath.Join(dir, "a"), checkout, []string{"30"}},
		"taken":             {"google", "", filepath.Join(dir, "a"), checkout, []string{"is reserved"}},
		"taken, by parts":   {"import-ed", "", filepath.Join(dir, "a"), checkout, []string{"is reserved"}},
		"data in .git":      {"git", "", filepath.Join(dir, "a"), checkout, []string{"is reserved"}},
		"a device":          {"aux", "example.com/a", filepath.Join(dir, "a"), checkout, []string{`"aux" is not allowed`}},
		"a pattern":         {"work", "", filepath.Join(dir, "a"), checkout, []string{"is reserved by Go", "example.com/work"}},
		"no module":         {"a", "example.com/ shop", filepath.Join(dir, "a"), checkout, []string{"--module", "example.com/ shop"}},
		"of Go":             {"a", "cmd/a", filepath.Join(dir, "a"), checkout, []string{"--module", "is reserved by Go"}},
		"name of a package": {"log", "", filepath.Join(dir, "a"), checkout,
			[]string{"--module", `"log" is a standard library package`, "example.com/log"}},
		"a package": {"a", "encoding/json", filepath.Join(dir, "a"), checkout,
			[]string{"--module", `"encoding/json" is a standard library package`}},
		"not quite one":      {"log", "example.com/log", filepath.Join(dir, "new"), checkout, nil},
		"not empty":          {"a", "", full, checkout, []string{"not empty", "something"}},
		"a file":             {"a", "", file, checkout, []string{"not a directory"}},
		"another module":     {"a", "", filepath.Join(dir, "a"), other, []string{"--replace", "no", "checkout"}},
		"nowhere":            {"a", "", filepath.Join(dir, "a"), filepath.Join(dir, "nowhere"), []string{"--replace", "nowhere"}},
		"its own checkout":   {"a", "", filepath.Join(dir, "a"), "", nil},
		"everything at once": {"A", "", full, other, []string{`"A"`, "not empty", "--replace"}},
	} {
		t.Run(name, func(t *testing.T) {
			args := []string{c.name, "--module", c.module, "--dir", c.dir, "--replace", c.replace}
			if c.want == nil {
				if _, err := newProject(t.Context(), c.name, c.module, c.dir, c.replace); err != nil {
					t.Error(err)
				}
				return
			}
			err := execute(t, append([]string{"new", "--"}, args[:1]...), args[1:])
			if e, ok := errors.AsType[*edgecmd.ExitError](err); !ok || e.Code != edgecmd.ExitUsage {
				t.Fatalf("%v", err)
			}
			for _, w := range c.want {
				if !strings.Contains(err.Error(), w) {
					t.Errorf("no word of %q: %v", w, err)
				}
			}
			if _, err := os.Stat(filepath.Join(dir, "a")); !errors.Is(err, os.ErrNotExist) {
				t.Errorf("something was made: %v", err)
			}
		})
	}
}

// The checkout path is quoted in go.mod if it contains characters that go.mod treats as delimiters.
func TestReplaceIsQuoted(t *testing.T) {
	checkout := filepath.Join(t.TempDir(), "my code", "(rc)")
	if err := os.MkdirAll(checkout, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(checkout, "go.mod"), []byte("module "+modulePath+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	p, err := newProject(t.Context(), "shop", "", filepath.Join(t.TempDir(), "shop"), checkout)
	if err != nil {
		t.Fatal(err)
	}
	files, err := p.files()
	if err != nil {
		t.Fatal(err)
	}
	at := slices.IndexFunc(files, func(f compile.File) bool { return f.Name == "go.mod" })
	parsed, err := modfile.Parse("go.mod", []byte(files[at].Content), nil)
	if err != nil {
		t.Fatal(err)
	}
	if got := parsed.Replace[0].New.Path; got != p.Replace {
		t.Errorf("replaced by %q, want %q", got, p.Replace)
	}
}

// If the go command fails, its output is shown.
func TestNewShowsGoCommandOutput(t *testing.T) {
	t.Setenv("GOFLAGS", "-nonsense")
	err := execute(t, []string{"new", "shop"}, []string{"--dir", filepath.Join(t.TempDir(), "shop"), "--replace", root(t)})
	if err == nil || !strings.Contains(err.Error(), "go mod tidy -e: exit status") || !strings.Contains(err.Error(), "-nonsense") {
		t.Errorf("the error does not name the problem: %v", err)
	}
}

// A build from a checkout has a version, but that version cannot be downloaded.
func TestReleased(t *testing.T) {
	module := func(path, version, sum string) debug.Module {
		return debug.Module{Path: path, Version: version, Sum: sum}
	}
	own := module(modulePath, "v1.2.3", "h1:x=")
	replaced := own
	replaced.Replace = &debug.Module{Path: "/somewhere"}
	for name, c := range map[string]struct {
		info debug.BuildInfo
		want string
	}{
		"fetched": {debug.BuildInfo{Main: own}, "v1.2.3"},
		"a commit, fetched": {debug.BuildInfo{Main: module(modulePath, "v0.0.0-20260101000000-0123456789ab", "h1:x=")},
			"v0.0.0-20260101000000-0123456789ab"},
		"a commit, built":     {debug.BuildInfo{Main: module(modulePath, "v0.0.0-20260101000000-0123456789ab+dirty", "")}, ""},
		"a release, built":    {debug.BuildInfo{Main: module(modulePath, "v1.2.3", "")}, ""},
		"without a version":   {debug.BuildInfo{Main: module(modulePath, "(devel)", "")}, ""},
		"a tool of a project": {debug.BuildInfo{Main: module("example.com/a", "(devel)", ""), Deps: []*debug.Module{&own}}, "v1.2.3"},
		"replaced there":      {debug.BuildInfo{Main: module("example.com/a", "(devel)", ""), Deps: []*debug.Module{&replaced}}, ""},
		"another program":     {debug.BuildInfo{Main: module("example.com/a", "v1.0.0", "h1:y=")}, ""},
	} {
		if got := released(&c.info); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

// execute runs a command with flags before its arguments.
func execute(t *testing.T, args, flags []string) error {
	t.Helper()
	for _, cmd := range Commands() {
		if cmd.Name() == args[0] {
			cmd.SilenceErrors, cmd.SilenceUsage = true, true
			cmd.SetArgs(append([]string{}, append(flags, args[1:]...)...)) // for nil, cobra would read os.Args
			cmd.SetOut(t.Output())
			cmd.SetErr(t.Output())
			return cmd.ExecuteContext(t.Context())
		}
	}
	t.Fatalf("no command %s", args[0])
	return nil
}

func TestGenRejectsInvalidProjects(t *testing.T) {
	t.Chdir(t.TempDir())
	wants := func(err error, code int, word string) {
		t.Helper()
		if e, ok := errors.AsType[*edgecmd.ExitError](err); !ok || e.Code != code || !strings.Contains(e.Error(), word) {
			t.Errorf("%v, want code %d and %q", err, code, word)
		}
	}
	wants(execute(t, []string{"gen"}, nil), edgecmd.ExitUsage, "go.mod")
	wants(execute(t, []string{"gen", "now"}, nil), edgecmd.ExitUsage, "now")
	wants(execute(t, []string{"new"}, nil), edgecmd.ExitUsage, "one argument")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(os.WriteFile("go.mod", []byte("module example.com/a\n"), 0o600))
	wants(execute(t, []string{"gen"}, nil), edgecmd.ExitUsage, "directory proto not found")
	must(os.Mkdir("proto", 0o755))
	wants(execute(t, []string{"gen"}, nil), edgecmd.ExitRefused, "no .proto file")
	must(os.WriteFile("proto/a.proto",
		[]byte(`syntax = "proto3"; package a; option go_package = "example.com/a/proto"; message A { strin id = 1; }`), 0o600))
	wants(execute(t, []string{"gen"}, nil), edgecmd.ExitRefused, "strin")
	must(os.WriteFile("proto/a.proto",
		[]byte(`syntax = "proto3"; package a; import "rkcy/v1/options.proto"; option go_package = "example.com/a/proto";
		message A { option (rkcy.v1.concern) = {}; string id = 1; }`), 0o600))
	wants(execute(t, []string{"gen"}, nil), edgecmd.ExitRefused, "key")
	must(os.WriteFile("proto/a.proto",
		[]byte(`syntax = "proto3"; package a; import "rkcy/v1/options.proto"; option go_package = "example.com/a/proto";
		message A { option (rkcy.v1.concern) = {}; string id = 1 [(rkcy.v1.field).key = true]; }`), 0o600))
	must(os.WriteFile("proto/gone.rkcy.go", []byte("// Code generated by protoc-gen-rkcy. DO NOT EDIT.\n// source: gone.proto\n"), 0o600))
	wants(execute(t, []string{"gen"}, []string{"--verify"}), edgecmd.ExitRefused, "a.rkcy.go is missing")
	must(execute(t, []string{"gen"}, nil))
	must(execute(t, []string{"gen"}, []string{"--verify"}))
	if _, err := os.Stat("proto/gone.rkcy.go"); !errors.Is(err, os.ErrNotExist) {
		t.Error("a leftover file was not removed")
	}
	if code, err := os.ReadFile("proto/a.wire.pb.go"); err != nil || !bytes.Contains(code, []byte("func (m *A) PutWire(")) {
		t.Errorf("the codec was not generated: %v", err)
	}
	// Removing a field without reserving it is rejected, because stored data may still contain it.
	must(os.WriteFile("proto/a.proto",
		[]byte(`syntax = "proto3"; package a; import "rkcy/v1/options.proto"; option go_package = "example.com/a/proto";
		message A { option (rkcy.v1.concern) = {}; string key = 2 [(rkcy.v1.field).key = true]; }`), 0o600))
	before, err := os.ReadFile("proto/a.pb.go")
	must(err)
	wants(execute(t, []string{"gen"}, nil), edgecmd.ExitRefused, "a.proto:2: message A: field id = 1 was removed")
	after, err := os.ReadFile("proto/a.pb.go")
	must(err)
	if !bytes.Equal(before, after) {
		t.Error("code was generated all the same")
	}
}

// A new project uses the same generator versions as the repository.
func TestVersions(t *testing.T) {
	versions := map[string]string{}
	for _, name := range []string{"go.mod", "tools/go.mod"} {
		raw, err := os.ReadFile(filepath.Join(root(t), name))
		if err != nil {
			t.Fatal(err)
		}
		f, err := modfile.Parse(name, raw, nil)
		if err != nil {
			t.Fatal(err)
		}
		if f.Go.Version != goVersion {
			t.Errorf("%s has go %s, new projects %s", name, f.Go.Version, goVersion)
		}
		for _, r := range f.Require {
			versions[r.Mod.Path] = r.Mod.Version
		}
	}
	if got := versions["github.com/grpc-ecosystem/grpc-gateway/v2"]; got != gatewayVersion {
		t.Errorf("grpc-gateway is %s, of new projects %s", got, gatewayVersion)
	}
	if got := versions["google.golang.org/grpc/cmd/protoc-gen-go-grpc"]; got != goGRPCVersion {
		t.Errorf("protoc-gen-go-grpc is %s, of new projects %s", got, goGRPCVersion)
	}
}

func TestNewProjectAsksForToolchainWithoutKnownVulnerabilities(t *testing.T) {
	p, err := newProject(t.Context(), "shop", "", filepath.Join(t.TempDir(), "shop"), root(t))
	if err != nil {
		t.Fatal(err)
	}
	files, err := p.files()
	if err != nil {
		t.Fatal(err)
	}
	at := slices.IndexFunc(files, func(f compile.File) bool { return f.Name == "go.mod" })
	parsed, err := modfile.Parse("go.mod", []byte(files[at].Content), nil)
	if err != nil || parsed.Toolchain == nil {
		t.Fatalf("go.mod names no toolchain: %v", err)
	}
	for _, m := range regexp.MustCompile(`(?m)^(\S+) stdlib v(\S+)`).FindAllStringSubmatch(shipped(t, "test/cmd/vulndb/accepted.txt"), -1) {
		if version.Compare(parsed.Toolchain.Name, "go"+m[2]) < 0 {
			t.Errorf("%s has %s, which Go %s fixes", parsed.Toolchain.Name, m[1], m[2])
		}
	}
}

// A new project's page uses the npm packages with which the client is tested.
func TestPageVersions(t *testing.T) {
	var page struct{ Dependencies, DevDependencies map[string]string }
	var lock struct {
		Packages map[string]struct{ Version string }
	}
	decode := func(name string, into any) {
		if err := json.Unmarshal([]byte(shipped(t, name)), into); err != nil {
			t.Fatal(err)
		}
	}
	decode("internal/tool/scaffold/template/fresh/web/package.json.tmpl", &page)
	decode("internal/tool/codegen/testdata/frontends/vite/package-lock.json", &lock) // for what the workspace lacks
	decode("package-lock.json", &lock)
	maps.Copy(page.Dependencies, page.DevDependencies)
	for name, version := range page.Dependencies {
		if want := lock.Packages["node_modules/"+name].Version; version != want {
			t.Errorf("%s is %s, of new projects %s", name, want, version)
		}
	}
}

// goFlags returns the variable that makes a project link faster.
func goFlags() string { return "GOFLAGS=" + os.Getenv("GOFLAGS") + " -ldflags=-w" }

// inProject runs a program in a project.
func inProject(t *testing.T, dir string, env []string, program string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), env...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", program, strings.Join(args, " "), err, out)
	}
	return string(out)
}

// traversableDir returns a temporary directory that PostgreSQL, which runs as another user, can reach.
func traversableDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	for at := dir; at != filepath.Clean(os.TempDir()) && at != "/"; at = filepath.Dir(at) {
		if err := os.Chmod(at, 0o711); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestPageLinksToPortalAndAPI(t *testing.T) {
	page, err := os.ReadFile("template/fresh/web/src/App.tsx.tmpl")
	if err != nil {
		t.Fatal(err)
	}
	for _, address := range []string{"/dev/portal", "/openapi.json"} {
		if !bytes.Contains(page, []byte(`<a href="`+address+`">`)) {
			t.Errorf("the page has no link to %s", address)
		}
	}
}

// A new project builds, passes its tests and runs without changes.
func TestNew(t *testing.T) {
	dir := filepath.Join(traversableDir(t), "b2b-shop")
	if err := execute(t, []string{"new", "b2b-shop"}, []string{
		"--module", "example.com/b2b-shop", "--dir", dir, "--replace", root(t),
	}); err != nil {
		t.Fatal(err)
	}
	env := []string{goFlags()}
	for _, lock := range []string{"proto/b2b_shop/v1/.#app.proto", "db/migrations/.#00001_account.sql", "web/src/.#style.css"} {
		if err := os.Symlink("anna@host.1234", filepath.Join(dir, lock)); err != nil { // as Emacs does for an unsaved file
			t.Fatal(err)
		}
	}
	if out := inProject(t, dir, env, "gofmt", "-l", "."); out != "" {
		t.Errorf("not formatted: %s", out)
	}
	inProject(t, dir, env, "go", "vet", "./...")
	inProject(t, dir, env, "make", "verify")
	// The project must still build without the template's migration, which a real project would
	// replace.
	example, aside := filepath.Join(dir, "db", "migrations", "00001_account.sql"), filepath.Join(dir, "account.sql")
	if err := os.Rename(example, aside); err != nil {
		t.Fatal(err)
	}
	inProject(t, dir, env, "go", "build", "-o", "build/b2b-shop", ".")
	if err := os.Rename(aside, example); err != nil {
		t.Fatal(err)
	}
	t.Run("deployments refuse to start", func(t *testing.T) { deploymentsRefuseToStart(t, dir) })
	if testing.Short() {
		return
	}
	inProject(t, dir, env, "make", "test")
	if out := inProject(t, dir, env, "make", "help"); !strings.Contains(out, "generate") {
		t.Errorf("help: %s", out)
	}
	inProject(t, dir, env, "make", "build")

	servers := runProject(t, dir, env, "b2b-shop")
	at := append(env, "B2B_SHOP_EDGE="+servers.GRPC)
	inProject(t, dir, at, "build/b2b-shop", "edge", "create", "account", "id=alice", "balance=100")
	inProject(t, dir, at, "build/b2b-shop", "edge", "create", "account", "id=bob")
	if got := inProject(t, dir, at, "build/b2b-shop", "edge", "transfer", "from=alice", "to=bob",
		"amount=30"); !strings.Contains(got, "balance: 30") {
		t.Errorf("transfer: %s", got)
	}
	t.Run("deployments are closed", func(t *testing.T) { deploymentsAreClosed(t, dir, servers) })
}

// runProject runs the same command as "make run", on free ports, until the end of the test. It returns once the
// program is ready.
func runProject(t *testing.T, dir string, env []string, name string) cli.Addresses {
	t.Helper()
	return startProject(t, dir, env, "build/"+name, "run", "--embedded")
}

// startProject is like runProject for any command line of "run".
func startProject(t *testing.T, dir string, env []string, program string, args ...string) (at cli.Addresses) {
	t.Helper()
	ready := filepath.Join(t.TempDir(), "ready.json")
	free := []string{"--set", "edge.http=127.0.0.1:0", "--set", "edge.grpc=127.0.0.1:0", "--ready-file", ready}
	cmd := exec.Command(program, slices.Concat(args, free)...)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = dir, append(os.Environ(), env...), t.Output(), t.Output()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if err := cmd.Wait(); err != nil {
			t.Errorf("the program failed: %v", err)
		}
	}()
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGINT) // fails only if the program has ended
		defer time.AfterFunc(time.Minute, func() { _ = cmd.Process.Kill() }).Stop()
		<-ended
	})
	for late := time.After(2 * time.Minute); ; {
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ended:
			t.Fatal("the program ended before it was ready")
		case <-late:
			t.Fatal("the program is not ready")
		}
		if raw, err := os.ReadFile(ready); err == nil && json.Unmarshal(raw, &at) == nil {
			return at
		}
	}
}
