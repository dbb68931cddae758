package codegen_test

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/clients/typescript"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
)

// The generated client builds in the projects that the frameworks' own tools create, without a change to their settings.
func TestFrontEndBuilds(t *testing.T) {
	childproc.Need(t, "npm")
	t.Run("vite and tsc", func(t *testing.T) {
		dir := installFrontEndTools(t, "vite")
		runNpm(t, dir, "exec", "--", "create-vite", "site", "--template", "react-ts", "--no-interactive")
		addClient(t, "screen.tsx", filepath.Join(dir, "site/src/App.tsx"))
		runNpm(t, filepath.Join(dir, "site"), "run", "build")

		script := filepath.Join(dir, "script")
		const manifest = `{"type": "module", "scripts": {"tsc": "tsc", "start": "node main.js"}}`
		writeFile(t, filepath.Join(script, "package.json"), []byte(manifest))
		runNpm(t, script, "run", "tsc", "--", "--init")
		addClient(t, "script.ts", filepath.Join(script, "main.ts"))
		runNpm(t, script, "run", "tsc")
		if out := runNpm(t, script, "start"); !strings.Contains(out, "not sent: true number") {
			t.Errorf("the script printed %s", out)
		}
	})
	t.Run("next", func(t *testing.T) {
		if testing.Short() {
			t.Skip("installs and runs Next.js")
		}
		dir := installFrontEndTools(t, "next")
		runNpm(t, dir, "exec", "--", "create-next-app", "site", "--ts", "--app", "--empty", "--no-tailwind", "--no-linter",
			"--skip-install", "--disable-git", "--yes")
		addClient(t, "screen.tsx", filepath.Join(dir, "site/app/page.tsx"))
		runNpm(t, filepath.Join(dir, "site"), "run", "build")
	})
}

// In the directory "app" of Next.js, some names make a file a page or a route, wherever it is. The build above shows
// that too, but only the full suite runs it.
func TestClientFilesAreNotTakenForPages(t *testing.T) {
	reserved := []string{
		"page", "route", "layout", "template", "default", "loading", "error", "global-error", "not-found", "forbidden",
		"unauthorized", "icon", "apple-icon", "opengraph-image", "twitter-image", "sitemap", "robots", "manifest",
	}
	files, err := fs.Glob(typescript.Sources, "src/*.ts")
	if err != nil || len(files) == 0 {
		t.Fatalf("found %d sources: %v", len(files), err)
	}
	for _, file := range files {
		if slices.Contains(reserved, strings.TrimSuffix(filepath.Base(file), ".ts")) {
			t.Errorf("Next.js gives %s a special meaning; rename it", file)
		}
	}
}

// installFrontEndTools returns a directory with the locked packages of a framework. Projects below it use them.
func installFrontEndTools(t *testing.T, framework string) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(filepath.Join("testdata/frontends", framework))); err != nil {
		t.Fatal(err)
	}
	runNpm(t, dir, "ci", "--include=dev", "--ignore-scripts", "--prefer-offline", "--no-audit", "--no-fund")
	return dir
}

// addClient copies a source file into a project, and generates the box office's client next to it.
func addClient(t *testing.T, source, target string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata/frontends", source))
	if err != nil {
		t.Fatal(err)
	}
	writeFile(t, target, text)
	gen := filepath.Join(filepath.Dir(target), "gen")
	files, err := codegen.TypeScript(t.Context(), root+"/examples/tickets/proto", gen)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := codegen.TypeScriptOutput.Replace(gen, files); err != nil {
		t.Fatal(err)
	}
}

func writeFile(t *testing.T, path string, text []byte) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o750); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

func runNpm(t *testing.T, dir string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "npm", args...)
	cmd.Dir = dir
	// Next.js would otherwise report to its makers, and save the answers in the user's preferences.
	cmd.Env = append(os.Environ(), "CI=true", "NEXT_TELEMETRY_DISABLED=1", "XDG_CONFIG_HOME="+t.TempDir(), "NO_COLOR=1")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("npm %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}
