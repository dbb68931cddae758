package childproc_test

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
)

const variable = "RKCY_TEST_CHILD"

type task struct{ Say, Fail string }

func TestMain(m *testing.M) {
	childproc.Run(variable, func(t task) error {
		fmt.Println(t.Say)
		if t.Fail != "" {
			return errors.New(t.Fail)
		}
		select {} // until the parent is gone
	})
	os.Exit(m.Run())
}

func TestChildExitsOnEOFOrError(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	// The child runs until its standard input is closed.
	cmd, stdin, err := childproc.Command(self, variable, task{Say: "hello"})
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	if line, err := bufio.NewReader(out).ReadString('\n'); line != "hello\n" {
		t.Errorf("%q %v", line, err)
	}
	if err := stdin.Close(); err != nil {
		t.Error(err)
	}
	if err := cmd.Wait(); err == nil {
		t.Error("the child exited successfully after its input was closed")
	}
	// A failing child prints its error and exits with a nonzero code.
	cmd, stdin, err = childproc.Command(self, variable, task{Fail: "no luck"})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = stdin.Close() }()
	var said strings.Builder
	cmd.Stderr = &said
	if err := cmd.Run(); err == nil || !strings.Contains(said.String(), "no luck") {
		t.Errorf("%v: %q", err, said.String())
	}
}
