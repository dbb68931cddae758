// Package watch lets a watchdog on another goroutine see which code of the application an engine is running, and
// abandon that code. Each call of a function begins and ends code twice, so the engine's side takes no lock, and is
// small enough to be inlined. See docs/design/transactions.md#time-limits.
package watch

import (
	"math"
	"runtime"
	"sync"
	"sync/atomic"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// inspected is a value of Gauge.active that is no sequence.
const inspected = math.MaxUint64

// Code is a call of a handler, or the code of a function up to its next call. It refers to the engine's memory, and is
// valid until that code has ended.
type Code struct {
	Visit *rkcyv1.Visit
	// Step is the call of the command or function.
	Step *rkcyv1.Step
	// Sequence identifies the code, and is not 0.
	Sequence uint64
}

// Gauge is what an engine shares with its watchdog. The zero value is ready for use.
//
// The engine owns running, and publishes it by storing its sequence in active. Inspect reads running only after it has
// replaced that sequence with inspected, which keeps End from returning.
type Gauge struct {
	// running is the code that has begun last.
	running Code
	// active is 0 unless that code still runs. It is inspected only while Inspect holds mu.
	active atomic.Uint64
	mu     sync.Mutex
	// margin is math.MaxInt64 minus the horizon, so that the zero value has none.
	margin atomic.Int64
	// abandoned counts the abandoned code that is still running.
	abandoned atomic.Int32
}

// Begin is called before a command runs, and before a function runs or resumes after a call. The names and the key of s
// must not change until End returns, and nor may the id of v's transaction. The result is passed to End.
func (g *Gauge) Begin(v *rkcyv1.Visit, s *rkcyv1.Step) (sequence uint64) {
	sequence = g.running.Sequence + 1
	g.running = Code{v, s, sequence}
	g.active.Store(sequence)
	return sequence
}

// End is called when the code has returned or panicked. If that was abandoned, End terminates the calling goroutine,
// because the engine to which it would return has been discarded.
func (g *Gauge) End(sequence uint64) {
	if !g.active.CompareAndSwap(sequence, 0) {
		g.endInspected(sequence)
	}
}

func (g *Gauge) endInspected(sequence uint64) {
	g.mu.Lock() // wait for the verdict
	defer g.mu.Unlock()
	if !g.active.CompareAndSwap(sequence, 0) {
		g.abandoned.Add(-1)
		runtime.Goexit()
	}
}

// MayBeLate reports whether the clock may have passed a deadline, or the run its time limit. It saves reading the clock.
func (g *Gauge) MayBeLate(deadlineMs int64) bool { return deadlineMs <= math.MaxInt64-g.margin.Load() }

// SetHorizon promises that the clock has not reached a Unix time, and that the run has not timed out. The watchdog has to
// renew the promise in time, or withdraw it with math.MaxInt64.
func (g *Gauge) SetHorizon(ms int64) { g.margin.Store(math.MaxInt64 - max(ms, 0)) }

// Inspect calls judge with the code that is running, and abandons that code if judge returns true. It reports whether any
// code was running.
func (g *Gauge) Inspect(judge func(Code) (abandon bool)) (found bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	sequence := g.active.Load()
	if sequence == 0 || !g.active.CompareAndSwap(sequence, inspected) { // the code has just returned
		return false
	}
	if judge(g.running) {
		g.abandoned.Add(1)
		sequence = 0 // so that End notices, should the code ever return
	}
	g.active.Store(sequence)
	return true
}

// IsRunning reports whether the code with the given sequence is still running.
func (g *Gauge) IsRunning(sequence uint64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.active.Load() == sequence
}

// Abandoned returns how much abandoned code is still running.
func (g *Gauge) Abandoned() int { return int(g.abandoned.Load()) }

// Exited is called when the engine's goroutine has ended. It returns the code that has run last.
func (g *Gauge) Exited() Code {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.active.Store(0)
	return g.running
}
