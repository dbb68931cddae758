package recovery

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// Both targets receive every row, including rows written while one was down, even across a restart.
func TestServersTwoTargets(t *testing.T) {
	if testing.Short() {
		t.Skip("with -short, TestTargetOutageDoesNotBlockOtherTarget in internal/node covers this")
	}
	t.Parallel()
	s := programtest.NewBareServers(t)
	s.DSN = devpostgres.Test(t).NewDatabase(t)
	second := devpostgres.Own(t)
	file, err := os.ReadFile(s.File)
	if err != nil {
		t.Fatal(err)
	}
	s.WriteFile(strings.Replace(string(file), "    - name: main\n", fmt.Sprintf(
		"    - {name: main, role: primary}\n    - {name: copy, role: secondary, dsn: %q}\n", second.DSN()), 1))
	s.Prepare()
	inCopy := &programtest.Platform{T: t, DSN: second.DSN()}

	p := s.Start()
	const n = 10
	id := func(i int) string { return fmt.Sprintf("p%02d", i) }
	for i := range n {
		programtest.CreatePlayer(t, p.Client(), id(i))
	}
	for i := range n {
		s.AwaitPlayer(id(i), "first", 1)
		inCopy.AwaitPlayer(id(i), "first", 1)
	}
	if err := second.Kill(); err != nil {
		t.Fatal(err)
	}
	for i := range n {
		programtest.Revise(t, p.Client(), id(i), "second")
		s.AwaitPlayer(id(i), "second", 2)
	}
	told := func(p *programtest.Process, words ...string) {
		t.Helper()
		testkit.Eventually(t, "the log", func() error {
			text, err := os.ReadFile(p.LogFile)
			if err != nil {
				return err
			}
			for line := range strings.Lines(string(text)) {
				found := strings.Contains(line, "target=copy")
				for _, w := range words {
					found = found && strings.Contains(line, w)
				}
				if found {
					return nil
				}
			}
			return fmt.Errorf("no line has target=copy and %q", words)
		})
	}
	told(p, "the storage target is unavailable")
	p.Stop()
	p = s.Start()
	told(p, "starting without it")
	for i := range n {
		programtest.Revise(t, p.Client(), id(i), "third")
		s.AwaitPlayer(id(i), "third", 3)
	}
	if err := second.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	for i := range n {
		inCopy.AwaitPlayer(id(i), "third", 3)
	}
	told(p, "the storage target is available again")
	p.Stop()
}
