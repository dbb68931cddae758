package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint/failpointtest"
)

// Disable makes the engine run without a mechanism.
func (e *Engine) Disable(s failpoint.Switch) {
	e.env.cfg.disabled = failpointtest.With(e.env.cfg.disabled, s)
}
