package processor

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
)

// maxAbandoned is the number of timed-out handlers that may still be running before the worker
// gives up. Each may occupy a core and keeps its engine in memory until the process exits.
const maxAbandoned = 8

// The reasons for abandoning a handler or function.
var (
	errTimedOut = errors.New("it did not return within the handler timeout")
	errGoexit   = errors.New("it called runtime.Goexit")
)

// supervise runs the worker's loop until ctx ends. A goroutine cannot be stopped, so when a handler times
// out, its goroutine is abandoned together with the engine, and a new goroutine continues the loop. The same happens
// when a handler ends the goroutine.
func (w *worker) supervise(ctx context.Context) error {
	// The watchdog outlasts ctx. A handler that hangs would otherwise keep the worker from stopping.
	watching, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	timedOut := make(chan runningHandler, 1)
	w.member.wg.Go(func() {
		w.watchdog.watch(watching, w.cfg.Logger, min(slowHandlerAfter, w.cfg.HandlerTimeout), w.cfg.HandlerTimeout, timedOut)
	})
	for {
		done := make(chan error, 1)
		go func() {
			err := errGoexit // stays unless loop returns, because Goexit runs only the deferred calls
			defer func() { done <- err }()
			err = w.loop(ctx)
		}()
		select {
		case err := <-done:
			switch last := w.watchdog.gauge.Exited(); {
			case len(timedOut) > 0: // the handler returned just after it timed out
				w.abandon(<-timedOut, errTimedOut)
			case errors.Is(err, errGoexit):
				w.abandon(handlerOf(last), err) // last is valid only because its code has not ended
			default:
				return err
			}
		case h := <-timedOut:
			w.abandon(h, errTimedOut)
		}
		if n := w.watchdog.gauge.Abandoned(); n >= maxAbandoned {
			return fmt.Errorf("%d handlers or functions have exceeded the handler timeout and are still running; "+
				"restart the process", n)
		}
	}
}

// loop is the poll loop. It runs on the worker goroutine until ctx ends or a poll fails.
func (w *worker) loop(ctx context.Context) error {
	tick, interval := time.NewTicker(tickInterval), tickInterval
	defer tick.Stop()
	// Without this signal, the loop would notice the end only at its next tick.
	defer context.AfterFunc(ctx, func() { supervise.Signal(w.member.wake) })()
	for ctx.Err() == nil {
		if err := w.iterate(tick.C); err != nil {
			return err
		}
		next := tickInterval
		if w.isIdle() {
			next = idleTickInterval
		}
		if next != interval {
			tick.Reset(next)
			interval = next
		}
	}
	return nil
}

// abandon handles a handler that will not return. It has the engine record the failed attempt, and
// restarts the worker, which restores its partitions from the log.
func (w *worker) abandon(h runningHandler, reason error) {
	w.cfg.Logger.Error("abandoning a handler or function; restoring the worker's partitions", append(h.describe(), "reason", reason)...)
	// The attempt goes on record before the restart. Otherwise the restored partition would run the same handler again,
	// and never count it.
	w.engine.AbandonAttempt()
	w.savePoisonCandidates()
	w.endRecording()
	w.restart()
}

// recordAttempts writes the checkpoints that a halted engine waits for, and resumes it until it has finished its Step
// or Tick. The workers run one at a time, so that the next crash of the process can be attributed to a single visit.
func (w *worker) recordAttempts() {
	if !w.engine.Halted() {
		return
	}
	w.p.attempts.Lock()
	w.checkpointer.recording = true
	for w.engine.Halted() {
		w.savePoisonCandidates()
		decline(w.engine.Resume())
	}
	w.endRecording() // not deferred, because abandon calls it if a handler does not return
}

func (w *worker) endRecording() {
	if w.checkpointer.recording {
		w.checkpointer.recording = false
		w.p.attempts.Unlock()
	}
}

// savePoisonCandidates writes the checkpoints that tell the next owner which handlers were running.
func (w *worker) savePoisonCandidates() {
	for tp, c := range w.engine.PoisonCandidates {
		if offset, ok := w.checkpointer.save(tp, c); ok {
			w.engine.CheckpointWritten(tp, c, offset)
		}
	}
}
