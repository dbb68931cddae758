package e2e

import (
	"os"
	"os/exec"
	"sync"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

func TestMain(m *testing.M) {
	if dir := os.Getenv(envBankMigrations); dir != "" {
		os.Exit(bankMain(dir))
	}
	if dir := os.Getenv(envOrchardMigrations); dir != "" {
		os.Exit(orchardMain(dir))
	}
	os.Setenv("GOTOOLCHAIN", "local") // a new project would download the one that it asks for
	os.Exit(devpostgres.Main(m))
}

// built caches the path of the program under test.
var built struct {
	once sync.Once
	path string
}

// buildPages bundles the scripts that the examples embed.
func buildPages(t testing.TB) {
	t.Helper()
	if out, err := exec.Command("../../tools/typescript.sh", "build").CombinedOutput(); err != nil {
		t.Fatalf("build the pages: %v\n%s", err, out)
	}
}

// program returns the path of the rpg binary.
func program(t testing.TB) string {
	t.Helper()
	built.once.Do(func() {
		buildPages(t)
		var flags []string
		if raceEnabled {
			flags = []string{"-race"}
		}
		built.path = childproc.Build(t, "examples/rpg", flags...)
	})
	if built.path == "" {
		t.Fatal("rpg was not built; see the build error in another test")
	}
	return built.path
}
