package livelist

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
)

// Heartbeat keeps a quiet stream alive. While the stream's goroutine waits for changes, it calls Send each time that
// Due fires. The zero value sends nothing.
type Heartbeat struct {
	Due  <-chan time.Time
	Send func() error
}

// AwaitTurn is like turn.BeginUpdate, and sends heartbeats meanwhile. The wait can be long, and a client that took it for a
// dead stream would subscribe again.
func (b Heartbeat) AwaitTurn(ctx context.Context, turn *budget.Turn) error {
	for {
		waiting, stop := context.WithCancel(ctx)
		isDue := make(chan bool)
		go func() {
			select {
			case <-b.Due:
				stop()
				isDue <- true
			case <-waiting.Done():
				isDue <- false
			}
		}()
		err := turn.BeginUpdate(waiting)
		stop()
		if !<-isDue {
			return err
		}
		turn.End() // a client that does not read must not hold up the caller's other streams
		if err := b.Send(); err != nil {
			return err
		}
	}
}
