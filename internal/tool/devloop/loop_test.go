package devloop

import (
	"context"
	"errors"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/cli/child"
)

func TestDevWatchesWhatTheBuildReads(t *testing.T) {
	root := filepath.Join(t.TempDir(), "[not a pattern]")
	extend := func(name, text string) {
		t.Helper()
		path := filepath.Join(root, name)
		before, _ := os.ReadFile(path) // it may be new
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, append(before, text...), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	extend("lib/go.mod", "module example.com/lib\n")
	extend("lib/lib.go", "package lib\n")
	extend("app/go.mod", "module example.com/app\ngo 1.26\nrequire example.com/lib v0.0.0\nreplace example.com/lib => ../lib\n")
	extend("app/main.go", `package main
import ("embed"; _ "example.com/lib"; _ "example.com/app/missing")
//go:embed prices.json all:assets
var files embed.FS
`)
	extend("app/prices.json", "{}")
	extend("app/assets/.hidden", "")
	t.Chdir(filepath.Join(root, "app"))
	inputs, err := listBuildInputs(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	isProto := func(path string) bool { return filepath.Ext(path) == ".proto" }
	if found := inputs.scan(isProto).only(func(path string) bool { return filepath.Base(path) == "main.go" }); len(found) != 1 {
		t.Errorf("main.go must be watched once: %v", found)
	}
	for name, want := range map[string]bool{
		"app/main.go": true, "app/go.sum": true, "app/proto/a.proto": true, "app/missing/new.go": true,
		"app/prices.json": true, "app/assets/.hidden": true, "app/assets/new/logo.png": true,
		"lib/lib.go": true, "lib/new.go": true, "lib/go.mod": true,
		"app/main_test.go": false, "app/ready.json": false, "app/.app/a.go": false, "app/assets/.logo.swp": false,
		"app/assets/#logo.svg#": false, "app/assets/logo.svg~": false, "app/.#main.go": false, "app/proto/.#a.proto": false,
		"lib/lib_test.go": false, "lib/unused/a.go": false,
	} {
		before := inputs.scan(isProto)
		extend(name, "\n")
		if got := !maps.Equal(before, inputs.scan(isProto)); got != want {
			t.Errorf("a change of %s is noticed: %v, want %v", name, got, want)
		}
	}
}

func TestDevRepeatsFailedStepWithoutChange(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.WriteFile("go.mod", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	everything := func(string) bool { return true }
	runs, continued := 0, false
	cmd := Command(Step{Reads: everything, Run: func(*cobra.Command) error {
		runs++
		if runs == 1 {
			return errors.New("the network is down")
		}
		return nil
	}}, Step{Reads: everything, Run: func(*cobra.Command) error {
		continued = true
		cancel()
		return ctx.Err()
	}})
	cmd.SetArgs([]string{"--migrations", "."})
	cmd.SetOut(t.Output())
	if err := cmd.ExecuteContext(ctx); err != nil || !continued {
		t.Errorf("the step ran %d times, and the next one never: %v", runs, err)
	}
}

func TestDevBuildsAfterEachChange(t *testing.T) {
	for file, want := range map[string]bool{
		"notes.txt": false, "db/00002_new.sql": true, "db/00001_embedded.sql": true, "db/embed.go": true,
		"main.go": true, "build/app": true,
	} {
		t.Chdir(t.TempDir())
		write := func(name, text string) {
			if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte(text), 0o600)); err != nil {
				t.Fatal(err)
			}
		}
		for _, name := range []string{"main.go", "db/00001_embedded.sql", "build/app"} {
			write(name, "")
		}
		d := &devLoop{output: "build/app", migrations: "./db"}
		d.built = d.scan()
		d.built.add(d.output, anyFile)
		write(file, "changed")
		if got := d.needsBuild(); got != want {
			t.Errorf("a change of %s needs a build: %v, want %v", file, got, want)
		}
	}
}

func TestDevKeepsDebugInformationOnRequest(t *testing.T) {
	for goFlags, want := range map[string]bool{"": false, "-mod=mod": false, "-gcflags=-N": true, "-ldflags=-X=main.v=1": true} {
		if got := len(linkFlags(goFlags)) == 0; got != want {
			t.Errorf("GOFLAGS=%s keeps it: %v, want %v", goFlags, got, want)
		}
	}
}

// draftingProgram stands for an application. It drafts a migration when it runs, and otherwise prints those that it has.
const draftingProgram = `package main

import ("embed"; "fmt"; "io"; "io/fs"; "os"; "slices")

//go:embed db/*.sql
var files embed.FS

func main() {
	switch {
	case len(os.Args) == 1:
		fmt.Println(fs.Glob(files, "db/*"))
		return
	case slices.Contains(os.Args, "--dev-migrations"):
		os.WriteFile("db/00002_` + child.DraftName + `.sql", nil, 0o600)
		fmt.Println("` + child.PreparedLine + `")
	}
	fmt.Println("ready kafka=none")
	io.Copy(io.Discard, os.Stdin)
}
`

func TestDevEmbedsTheMigrationThatItHasDrafted(t *testing.T) {
	t.Chdir(t.TempDir())
	for name, text := range map[string]string{"go.mod": "module app\ngo 1.26\n", "main.go": draftingProgram, "db/00001_first.sql": ""} {
		if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	d := &devLoop{cmd: &cobra.Command{}, output: "build/app", migrations: "db", outputs: child.NewOutputs(t.Output(), t.Output(), "text")}
	defer func() {
		d.app.Halt()
		d.servers.Halt()
	}()
	if err := d.update(t.Context(), d.scan()); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("build/app").Output(); err != nil || !strings.Contains(string(out), "00002_") {
		t.Errorf("the program has the migrations %s (%v), want the draft too", out, err)
	}
	if !maps.Equal(d.seen, d.scan()) {
		t.Error("the draft would cause a restart")
	}
}
