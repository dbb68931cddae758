package openapiclient

import (
	"crypto/sha256"
	"encoding/hex"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

func TestMain(m *testing.M) { os.Exit(platformtest.Main(m)) }

func application() platform.Application {
	return platform.Application{
		ConfigConcerns: []rkcyimpl.ConfigConcern{rpgv1.NewLimitsConfig(logic.ValidateLimits)},
		Name:           "game",
		Concerns: []platform.Concern{
			rpgv1.NewPlayer(logic.Player{}),
			rpgv1.NewCharacter(logic.Character{}),
		},
		Services:   rpgedge.Services(),
		Migrations: db.Migrations(),
	}
}

// tools returns a directory of Python packages, which is installed once per version of
// requirements.txt.
func tools(t *testing.T) string {
	t.Helper()
	if testing.Short() {
		t.Skip("fetches packages of Python; left out with -short")
	}
	childproc.Need(t, "python3")
	list, err := os.ReadFile("requirements.txt")
	if err != nil {
		t.Fatal(err)
	}
	sum := sha256.Sum256(list)
	dir, err := filepath.Abs("../../build/tools/openapi-" + hex.EncodeToString(sum[:6]))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(dir); err == nil {
		return dir
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		t.Fatal(err)
	}
	half, err := os.MkdirTemp(filepath.Dir(dir), "openapi-new-")
	if err != nil {
		t.Fatal(err)
	}
	python(t, "", "-m", "pip", "--quiet", "--disable-pip-version-check", "install",
		"--root-user-action=ignore", "--no-deps", "--only-binary", ":all:", "--target", half, "-r", "requirements.txt")
	if err := os.Rename(half, dir); err != nil { // another test may have created it first
		if _, err := os.Stat(dir); err != nil {
			t.Fatal(err)
		}
		if err := os.RemoveAll(half); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// python runs python3 with the given PYTHONPATH and returns its output.
func python(t *testing.T, path string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "python3", args...) // on a busy machine, pip alone takes over five minutes
	cmd.Env = append(os.Environ(), "PYTHONPATH="+path, "PYTHONDONTWRITEBYTECODE=1", "NO_COLOR=1")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("python3 %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

func TestGeneratedClient(t *testing.T) {
	lib := tools(t)
	p := platformtest.Start(t, platformtest.Config{
		Application: application(),
		Configs:     map[string][]proto.Message{rpgv1.LimitsConcern: {&rpgv1.Limits{Id: "default", MaxCharactersPerPlayer: 3}}},
	})
	t.Log(python(t, generateClient(t, lib, p.HTTP()), "play.py", p.HTTP()))
	playOverConnect(t, lib, p.HTTP())
	p.Verify()
}

// generateClient checks the OpenAPI document of the edge at url, and returns a PYTHONPATH with lib and the document's client.
func generateClient(t *testing.T, lib, url string) string {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url+"/openapi.json", nil)
	if err != nil {
		t.Fatal(err)
	}
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	raw, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	document := filepath.Join(dir, "openapi.json")
	if err := os.WriteFile(document, raw, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Log(python(t, lib, "check.py", document))
	said := python(t, lib, "-m", "openapi_python_client", "generate", "--path", document, "--config", "generate.yaml",
		"--meta", "none", "--output-path", filepath.Join(dir, "gameclient"))
	if strings.Contains(said, "WARNING") || strings.Contains(said, "will not be generated") {
		t.Errorf("parts of the document cannot be used:\n%s", said)
	}
	return lib + string(os.PathListSeparator) + dir
}

// Negative control: the checker reports the errors in an invalid document.
func TestCheckerRejectsInvalidDocument(t *testing.T) {
	lib := tools(t)
	answer := func(media string) string {
		return `"responses":{"200":{"description":"","content":{"application/json":{"schema":{"type":"object",` +
			`"properties":{"n":{"type":"integer"}}}` + media + `}}}}`
	}
	document := `{"openapi":"3.1.0","info":{"title":"x","version":"1"},"paths":{
		"/response":{"get":{"operationId":"1"}},
		"/type":{"get":{"operationId":"2",` + answer(`,"example":{"n":"text"}`) + `}},
		"/field":{"get":{"operationId":"3",` + answer(`,"example":{"m":1}`) + `}},
		"/none":{"get":{"operationId":"4",` + answer("") + `}},
		"/good":{"get":{"operationId":"5",` + answer(`,"example":{"n":1}`) + `}},
		"/twice":{"get":{"operationId":"5",` + answer(`,"example":{"n":1}`) + `}},
		"/a/{b}":{"parameters":[{"name":"b","in":"path","required":true,"schema":{"type":"string"}}]},
		"/a/{c}":{"parameters":[{"name":"c","in":"path","required":true,"schema":{"type":"string"}}]}}}`
	file := filepath.Join(t.TempDir(), "openapi.json")
	if err := os.WriteFile(file, []byte(document), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "python3", "check.py", file)
	cmd.Env = append(os.Environ(), "PYTHONPATH="+lib, "PYTHONDONTWRITEBYTECODE=1")
	out, err := cmd.CombinedOutput()
	if err == nil || cmd.ProcessState.ExitCode() != 3 {
		t.Fatalf("%v: %s", err, out)
	}
	for _, want := range []string{
		"is not unique", "/type: 200: $.n", "/field: 200", "/none: 200: there is no example",
		"/twice: operationId 5 is that of GET /good", "/a/{c} is the same as /a/{b}",
	} {
		if !strings.Contains(string(out), want) {
			t.Errorf("%q was not found in %s", want, out)
		}
	}
	if strings.Contains(string(out), "GET /good: ") {
		t.Errorf("a fault that is none: %s", out)
	}
}
