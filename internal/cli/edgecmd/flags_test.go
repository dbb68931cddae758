package edgecmd_test

import (
	"bytes"
	"errors"
	"testing"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
)

// Without an explicit address, requests go to the edge that Config.Nearby returns.
func TestNearbyEdgeIsDefault(t *testing.T) {
	service := labService(t)
	s := serve(t, service)
	var away error
	run := func(args ...string) error {
		root := &cobra.Command{Use: "my-app", SilenceErrors: true, SilenceUsage: true}
		root.AddCommand(edgecmd.New(edgecmd.Config{
			App: "my-app", Use: "lab", Service: service, DefaultAddr: "127.0.0.1:1", Getenv: func(string) string { return "" },
			Nearby: func() (string, error) { return s.addr, away },
		}))
		root.SetOut(&bytes.Buffer{})
		root.SetArgs(append([]string{"lab"}, args...))
		return root.ExecuteContext(t.Context())
	}
	if err := run("make", "name=c"); err != nil {
		t.Error(err)
	}
	if _, asked := s.last(); !sameJSON(t, asked, `{"name":"c"}`) {
		t.Errorf("sent %s", asked)
	}
	away = errors.New("it starts")
	if err := run("make"); !errors.Is(err, away) {
		t.Errorf("Nearby failed: %v", err)
	}
	if err := run("make", "--edge", s.addr); err != nil {
		t.Errorf("explicit --edge: %v", err)
	}
}
