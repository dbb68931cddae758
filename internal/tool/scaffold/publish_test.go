package scaffold

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

// These tests rehearse .github/workflows/release.yml.

// The rkcy from a release's archive creates a project that builds without a checkout.
func TestPublishRkcy(t *testing.T) {
	if testing.Short() {
		t.Skip("compiles rkcy for four platforms")
	}
	childproc.Need(t, "npm")
	goreleaser := childproc.Need(t, "goreleaser")
	env := publishModule(t)

	// GoReleaser needs a tagged repository with a main package. The rest of the code must come from the proxy.
	repository := t.TempDir()
	inProject(t, root(t), nil, "cp", "-R", "cmd", ".goreleaser.yaml", ".gitignore", "go.mod", "go.sum", "LICENSE", repository)
	inProject(t, repository, []string{"GIT_CONFIG_GLOBAL=/dev/null"}, "sh", "-ec", `
		git init && git remote add origin "https://$0.git" && git add .
		git -c user.name=test -c user.email=test@example.com commit -m release
		git tag "$1"`, modulePath, fakeVersion)
	// With empty caches, this takes longer than inProject allows.
	release := exec.CommandContext(t.Context(), goreleaser, "release", "--skip=publish", "--timeout=45m")
	release.Dir = repository
	release.Env = append(os.Environ(), env...)
	if out, err := release.CombinedOutput(); err != nil {
		t.Fatalf("goreleaser: %v\n%s", err, out)
	}

	assets := filepath.Join(repository, "build", "release")
	var want strings.Builder
	for _, platform := range []string{"darwin_amd64", "darwin_arm64", "linux_amd64", "linux_arm64"} {
		name := "rkcy_" + platform + ".tar.gz"
		fmt.Fprintf(&want, "%x  %s\n", sha256.Sum256([]byte(contentOf(t, assets, name))), name)
	}
	if got := contentOf(t, assets, "checksums.txt"); got != want.String() {
		t.Errorf("the checksums are\n%swant\n%s", got, want.String())
	}

	home := t.TempDir()
	inProject(t, home, nil, "tar", "-xzf", filepath.Join(assets, "rkcy_"+runtime.GOOS+"_"+runtime.GOARCH+".tar.gz"))
	dir := newLedger(t, home, env)
	inProject(t, dir, env, "make", "build")
	if page := contentOf(t, dir, "web/dist/index.html"); !strings.Contains(page, "<script") {
		t.Errorf("the page has no script:\n%s", page)
	}
}

// A front end can install the client from a registry, and does not get a prerelease unless it asks for one.
func TestPublishClient(t *testing.T) {
	if testing.Short() {
		t.Skip("installs a registry")
	}
	registry, token := startRegistry(t)
	for _, tag := range []string{"v1.2.3", "v1.3.0-rc.1"} {
		inProject(t, root(t), nil, "tools/typescript.sh", "publish", tag, registry, token)
	}
	dir := t.TempDir()
	if err := compile.Write(dir, []compile.File{
		{Name: "package.json", Content: `{"type": "module"}`},
		{Name: "main.ts", Content: `
			import { EdgeClient } from "@rocketcycle/client";
			import { useLiveList } from "@rocketcycle/client/react";
			console.log(EdgeClient.name, useLiveList.name);`},
	}); err != nil {
		t.Fatal(err)
	}
	inProject(t, dir, nil, "npm", "install", "--no-audit", registry, "@rocketcycle/client", "react@19", "@types/react@19")
	inProject(t, dir, nil, filepath.Join(root(t), "node_modules/.bin/tsc"), "--strict", "--module", "nodenext", "main.ts")
	if got := inProject(t, dir, nil, "node", "main.js"); got != "EdgeClient useLiveList\n" {
		t.Errorf("the program prints %q", got)
	}
	for name, want := range map[string]string{
		"package.json": `"version": "1.2.3"`,
		"LICENSE":      "Apache License",
		"README.md":    "](https://" + modulePath + "/blob/v1.2.3/docs/",
	} {
		if !strings.Contains(contentOf(t, dir, "node_modules/@rocketcycle/client/"+name), want) {
			t.Errorf("the package's %s lacks %s", name, want)
		}
	}
}

// startRegistry starts Verdaccio, and returns the flags with which npm uses it for the scope @rocketcycle.
func startRegistry(t *testing.T) (registry, token string) {
	t.Helper()
	npm := childproc.Need(t, "npm")
	dir := t.TempDir()
	address := fmt.Sprint("127.0.0.1:", childproc.ReservePort(t))
	if err := compile.Write(dir, []compile.File{
		{Name: "package.json", Content: `{"dependencies": {"verdaccio": "6.1.6"}}`},
		{Name: "config.yaml", Content: `{storage: storage, packages: {"**": {access: $all, publish: $all}}}`},
	}); err != nil {
		t.Fatal(err)
	}
	inProject(t, dir, nil, npm, "install", "--no-audit", "--ignore-scripts")
	server := exec.Command("node", "node_modules/.bin/verdaccio", "--config", "config.yaml", "--listen", address)
	server.Dir = dir
	childproc.Follow(t, server).Await("http address")
	// npm refuses to publish without a token, but this registry accepts any.
	return "--@rocketcycle:registry=http://" + address, "--//" + address + "/:_authToken=unused"
}

func contentOf(t *testing.T, dir, name string) string {
	t.Helper()
	content, err := os.ReadFile(filepath.Join(dir, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}
