package processor

import (
	"maps"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/sketch"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// loadWindow is the period that a load report describes.
	loadWindow = 10 * time.Second
	// An instance is reported as hot if it has at least minHotShare of the worker's visits, and minHotVisits recent visits.
	minHotShare  = 0.01
	minHotVisits = 10
	// maxHotInstances and maxHotKeyBytes keep a report within the brokers' default limit for offset metadata, 4 KiB.
	maxHotInstances = 5
	maxHotKeyBytes  = 200
)

// loadSample holds a worker's counters at one time.
type loadSample struct {
	at    time.Time
	busy  time.Duration
	stats engine.Stats
}

// loadMeter derives a worker's load from samples of its counters. It belongs to the worker goroutine.
type loadMeter struct {
	// worker is the value of WorkerLoad.worker.
	worker string
	// samples covers the last loadWindow, oldest first.
	samples []loadSample
	// decayed is when the sketch of visited instances was last decayed.
	decayed time.Time
}

// measure adds a sample, and returns the load since the oldest one. It returns nil for the first sample.
func (m *loadMeter) measure(now loadSample, visited *sketch.HotKeys) *adminv1.WorkerLoad {
	// Keep one sample that is at least loadWindow old, so that the report spans the whole window.
	for len(m.samples) > 1 && now.at.Sub(m.samples[1].at) >= loadWindow {
		m.samples = m.samples[1:]
	}
	m.samples = append(m.samples, now)
	first := m.samples[0]
	seconds := now.at.Sub(first.at).Seconds()
	if now.at.Sub(m.decayed) >= loadWindow/2 { // so that an instance that has cooled down stops being reported
		visited.Decay()
		m.decayed = now.at
	}
	if seconds <= 0 {
		return nil
	}
	from, to := &first.stats, &now.stats
	commits := float64(to.Traffic.Commits - from.Traffic.Commits)
	load := &adminv1.WorkerLoad{
		Worker: m.worker, TimeMs: quantity.FloorUnixMs(now.at), Busy: min((now.busy-first.busy).Seconds()/seconds, 1),
		TransactionsPerSecond: commits / seconds, LockWaitsPerSecond: float64(to.LockWaits-from.LockWaits) / seconds,
		RestartsPerSecond: float64(to.Restarts-from.Restarts) / seconds,
		Crossing:          float64(to.Traffic.Crossed-from.Traffic.Crossed) / max(commits, 1),
	}
	visits := float64(to.Visits - from.Visits)
	for _, e := range visited.Top(maxHotInstances) {
		share := float64(e.Count) / float64(visited.Total())
		isHot := share >= minHotShare && e.Count >= minHotVisits
		if isHot && visits > 0 { // the sketch remembers for longer than the window
			load.Hottest = append(load.Hottest, &adminv1.HotInstance{
				Concern: e.Key.Space, Key: clipKey(e.Key.Name), VisitsPerSecond: share * visits / seconds,
			})
		}
	}
	return load
}

func clipKey(key string) string { return strings.ToValidUTF8(key[:min(len(key), maxHotKeyBytes)], "") }

// reportWaits adds the unfinished transactions of an engine to a load, so that "status" need not read the state topics.
func reportWaits(load *adminv1.WorkerLoad, e *engine.Engine, w engine.Waiting) {
	load.Waiting = map[string]int64{logreader.StatePrepared: int64(w.Locks), logreader.StateWaiting: int64(w.Waiters)}
	maps.DeleteFunc(load.GetWaiting(), func(_ string, n int64) bool { return n == 0 })
	e.EachTimer(func(t *timers.Timer) {
		load.Waiting[logreader.SuspendedState(&rkcyv1.SuspendedVisit{Visit: t.Visit, DueMs: t.DueMs, Stuck: t.Stuck, Call: t.Call})]++
	})
	if w.OldestMs == 0 {
		return
	}
	load.OldestOpen = &adminv1.WaitingTransaction{
		TxnId: w.Oldest.ID.String(), State: logreader.StateWaiting, SubmittedMs: w.OldestMs,
		Concern: w.Oldest.Concern, Partition: w.Oldest.Partition, Key: clipKey(w.Oldest.Key),
	}
	if w.Oldest.IsLock {
		load.OldestOpen.State = logreader.StatePrepared
	}
}
