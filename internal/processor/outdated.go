package processor

import (
	"context"
	"time"
)

// Follower is a Loader whose rows other programs change, too (Definition.Keep).
type Follower interface {
	// Changed returns the keys of the rows that they have changed since a mark, by Concern, and the
	// mark of now. A nil map says that any may have changed: the mark is "", or of another database.
	Changed(ctx context.Context, since string) (keys map[string][]string, mark string, err error)
}

// followInterval is how often the database is asked what other programs have changed.
const followInterval = 100 * time.Millisecond

// follow asks what other programs have changed, for the next Step of the engine.
func (w *worker) follow(ctx context.Context) {
	follower, ok := w.cfg.Loader.(Follower)
	shared := false
	for _, c := range w.p.served {
		shared = shared || c.Commands.Definition.Keep != nil
	}
	if !ok || !shared {
		return
	}
	mark := ""
	tick := time.NewTicker(followInterval)
	defer tick.Stop()
	for {
		asked, cancel := context.WithTimeout(ctx, w.cfg.LoadTimeout)
		keys, now, err := follower.Changed(asked, mark)
		cancel()
		if err == nil {
			mark = now
			w.mu.Lock()
			if w.foreign == nil {
				w.foreign = map[string][]string{}
			}
			for name, some := range keys {
				w.foreign[name] = append(w.foreign[name], some...)
			}
			w.foreignAll = w.foreignAll || keys == nil
			w.mu.Unlock()
		} else if ctx.Err() == nil {
			w.cfg.Logger.Debug("what other programs have changed could not be read", "error", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}
