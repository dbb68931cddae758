package cli_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/cli"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

func TestExitCodeOfWrappedExitError(t *testing.T) {
	err := fmt.Errorf("sim: %w", &platform.ExitError{Code: platform.ExitUnavailable, Err: errors.New("no edge")})
	if got := cli.ExitCode(err); got != platform.ExitUnavailable {
		t.Errorf("ExitCode = %d, want %d", got, platform.ExitUnavailable)
	}
}

// The constants are written as literals, so that the documentation shows their values.
func TestConstantsMatchTheImplementation(t *testing.T) {
	for _, c := range [][2]any{
		{cli.DefaultGRPCAddr, platformv1.Default_Edge_Grpc},
		{cli.EnvPostgresDSN, platformfile.EnvPostgresDSN},
		{platform.ExitOther, edgecmd.ExitOther},
		{platform.ExitUsage, edgecmd.ExitUsage},
		{platform.ExitRejected, edgecmd.ExitRefused},
		{platform.ExitUnavailable, edgecmd.ExitUnavailable},
	} {
		if c[0] != c[1] {
			t.Errorf("a constant is %v, but the implementation uses %v", c[0], c[1])
		}
	}
}
