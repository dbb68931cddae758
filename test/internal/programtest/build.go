package programtest

import (
	"os"
	"os/exec"
	"sync"
	"syscall"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
)

// built caches the path of the program under test.
var built struct {
	once sync.Once
	path string
}

// BuildPages bundles the scripts that the examples embed.
func BuildPages(t testing.TB) {
	t.Helper()
	// Several packages may call this at once, and the script replaces node_modules and the generated files.
	const script = "../../tools/typescript.sh"
	lock, err := os.Open(script)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command(script, "build").CombinedOutput(); err != nil {
		t.Fatalf("build the pages: %v\n%s", err, out)
	}
}

// BuildRPG returns the path of the rpg binary.
func BuildRPG(t testing.TB) string {
	t.Helper()
	built.once.Do(func() {
		BuildPages(t)
		var flags []string
		if RaceEnabled {
			flags = []string{"-race"}
		}
		built.path = childproc.Build(t, "examples/rpg", flags...)
	})
	if built.path == "" {
		t.Fatal("rpg was not built; see the build error in another test")
	}
	return built.path
}
