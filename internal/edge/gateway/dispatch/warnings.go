package dispatch

import (
	"log/slog"
	"sync"
)

// Warnings logs the mistakes of an application that show only in its requests.
type Warnings struct {
	logger *slog.Logger
	logged sync.Map
}

// Once logs a mistake once for each method, route or Concern, which kind and name identify.
func (w *Warnings) Once(message, kind, name string, args ...any) {
	if _, logged := w.logged.LoadOrStore([3]string{message, kind, name}, true); !logged {
		w.logger.With(kind, name).Warn(message, args...)
	}
}
