package supervise

import (
	"context"
	"errors"
	"log/slog"
	"testing"
)

// A failing component is restarted until the context is canceled.
func TestRunRestartsUntilCanceled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	runs := 0
	Run(ctx, slog.New(slog.DiscardHandler), "part", func(context.Context) error {
		runs++
		if runs == 3 {
			cancel()
		}
		return errors.New("broken")
	})
	if runs != 3 {
		t.Errorf("%d runs, want 3", runs)
	}
}
