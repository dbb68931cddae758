package processor

import (
	"context"
	"sync"
)

// goroutines runs functions in the background, and keeps its goroutines for the next ones. A new goroutine has to grow
// its stack several times, which costs more than the commit of a small batch. There are only as many goroutines as have
// been busy at once. The zero value is ready for concurrent use.
type goroutines struct {
	once sync.Once
	// idle has a receiver for each goroutine without work.
	idle chan func()
}

// run calls f on another goroutine, without waiting. A goroutine that it starts ends once it is idle and ctx is done.
func (g *goroutines) run(ctx context.Context, f func()) {
	g.once.Do(func() { g.idle = make(chan func()) })
	select {
	case g.idle <- f:
	default: // no goroutine is idle
		go g.serve(ctx, f)
	}
}

func (g *goroutines) serve(ctx context.Context, f func()) {
	for {
		f()
		select {
		case f = <-g.idle:
		case <-ctx.Done():
			return
		}
	}
}
