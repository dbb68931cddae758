package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/base/sketch"
)

// Traffic counts committed transactions. Each step of a saga counts as a transaction.
type Traffic struct {
	Commits uint64
	// Crossed counts the transactions that used an instance of another engine.
	Crossed uint64
}

func (t Traffic) add(o Traffic) Traffic { return Traffic{t.Commits + o.Commits, t.Crossed + o.Crossed} }

// countCommit counts a run that commits, and whether one of its earlier visits was to another engine.
func (env *environment) countCommit(r *run) {
	env.stats.Traffic.Commits++
	for _, p := range r.v.GetParticipants() {
		if env.partition(p.GetTopic(), p.GetPartition()) == nil {
			env.stats.Traffic.Crossed++
			return
		}
	}
}

// maxCountedReads is the largest number of instances in a run whose plain reads count toward the hot keys.
const maxCountedReads = 64

// countVisits records the instances that a run has visited.
func (env *environment) countVisits(r *run) {
	env.stats.Visits += uint64(len(r.opened))
	env.stats.Cache.Hits += r.hits
	// The reads of a wide run would displace the keys that are hot. If they come from an index, its list is still counted.
	wide := len(r.opened) > maxCountedReads
	for _, e := range r.opened {
		if e.executed || !wide {
			env.visited.AddHashed(sketch.Key{Space: e.first.Concern, Name: e.key}, e.keyHash)
		}
	}
}

// Visited returns the sketch of recently visited instances, whose namespaces are Concerns. The engine only adds to it, so
// the caller may decay it between other calls.
func (e *Engine) Visited() *sketch.HotKeys { return &e.env.visited }
