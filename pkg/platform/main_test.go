package platform_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/platform"
)

func TestExitCodeOfWrappedExitError(t *testing.T) {
	err := fmt.Errorf("sim: %w", &platform.ExitError{Code: platform.ExitUnavailable, Err: errors.New("no edge")})
	if got := platform.ExitCode(err); got != platform.ExitUnavailable {
		t.Errorf("ExitCode = %d, want %d", got, platform.ExitUnavailable)
	}
}
