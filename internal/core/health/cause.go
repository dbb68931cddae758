package health

import (
	"slices"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// causation names a kind of problem, and the kinds that it usually brings with it.
type causation struct {
	cause Kind
	// local effects have the same storage target as their cause.
	local []Kind
	// global effects follow unless the cause concerns only a secondary storage target.
	global []Kind
}

// causations lists the most basic causes first.
func causations() []causation {
	return []causation{
		{
			cause: TopicUnavailable,
			global: []Kind{
				CommitsFailing, CommitsLost, RestoreFailing, NoOwner, NoProgress, RequestsFailing, StorageLag,
				CheckIncomplete, TaskFailing, LiveQueriesLate,
			},
		},
		{
			cause: DatabaseUnavailable,
			local: []Kind{DatabaseUnavailable, DatabaseOverloaded, StorageLag, NoProgress},
			global: []Kind{
				DatabaseUnreachable, LoadsFailing, RestoreFailing, RequestsFailing, ScheduledCallsLate, ProcessorShedding,
				TaskFailing, LiveQueriesLate,
			},
		},
		{cause: NoStorageWorker, local: []Kind{StorageLag, NoProgress}, global: []Kind{ProcessorShedding, ScheduledCallsLate}},
		{cause: NoProcessor, global: []Kind{NoOwner, NoProgress, RequestsFailing, ScheduleLate, TriggerRetrying}},
	}
}

// Explain returns the problems in the order of Sort, except that each cause is followed by its likely effects, in which
// it sets CausedBy. primary is the name of the primary storage target.
func Explain(problems []*rkcyv1.Problem, primary string) []*rkcyv1.Problem {
	rest := slices.Clone(problems)
	Sort(rest)
	var explained []*rkcyv1.Problem
	for _, c := range causations() {
		for {
			// A problem that names no Concern describes the whole outage.
			i := slices.IndexFunc(rest, func(p *rkcyv1.Problem) bool { return c.cause.Is(p) && p.GetConcern() == "" })
			if i < 0 {
				i = slices.IndexFunc(rest, c.cause.Is)
			}
			if i < 0 {
				break
			}
			cause := rest[i]
			explained = append(explained, cause)
			rest = slices.DeleteFunc(slices.Delete(rest, i, i+1), func(p *rkcyv1.Problem) bool {
				if !c.explains(cause, p, primary) {
					return false
				}
				p.CausedBy = cause.GetReason()
				explained = append(explained, p)
				return true
			})
		}
	}
	return append(explained, rest...) // all causes are critical, so they belong first
}

func (c causation) explains(cause, p *rkcyv1.Problem, primary string) bool {
	is := func(k Kind) bool { return k.Is(p) }
	isLocal := p.GetTarget() == cause.GetTarget() && slices.ContainsFunc(c.local, is)
	affectsAll := cause.GetTarget() == "" || cause.GetTarget() == primary
	return isLocal || affectsAll && slices.ContainsFunc(c.global, is)
}
