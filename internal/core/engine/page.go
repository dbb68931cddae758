package engine

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A call can use further instances of its partition, the pages of its instance; see modelapi.Pages. A page is loaded, locked
// and committed like any instance, but has no step. If one is not available, the call stays outstanding, and the
// transaction visits that page next. The pages that the call has already opened are locked meanwhile, which keeps them
// in the cache, so each visit gets further.

// pager implements modelapi.Pages and modelapi.NamedCalls for the call that is running.
type pager struct {
	run *run
	// of is the entry of the call.
	of *entry
}

// isPage reports whether the target of a visit names a page.
func isPage(s *rkcyv1.Step) bool {
	return s.GetCommand() == "" && s.GetConcern() != "" && s.GetAccess() != rkcyv1.Access_ACCESS_NONE
}

// Open implements modelapi.Pages. The size of the pages is bounded like that of an instance, so a call that has begun always
// has room for them in the batch.
func (p *pager) Open(key string) *modelapi.Copy {
	r, of, s := p.run, p.of, p.run.scratch.Step()
	s.Concern, s.Key, s.Access = of.first.GetConcern(), key, rkcyv1.Access_ACCESS_READ
	if of.write {
		s.Access = rkcyv1.Access_ACCESS_WRITE
	}
	var err *txn.Error
	e, hash := r.lookUp(s.Concern, key)
	if e == nil {
		e, err = r.newEntry(s, hash)
	}
	if err != nil || e.part != of.part { // a call cannot span partitions
		panic(fmt.Sprintf("page %q is not in the partition of instance %q", key, of.key)) // fails the call, as a bug in the model does
	}
	usable := !e.blocked && r.use(e, s, of.write) // a page is locked like the instance of its call
	if !usable {
		if of.awaited == nil { // the transaction visits the first page that it lacks
			of.awaited = s
		} else if r.misses(e) { // load it together with the awaited page
			r.x.loader.request(e.part, key)
		}
		return nil
	}
	e.executed = true
	return &e.Copy
}

// writePages applies the changes that the call s has made to pages.
func (r *run) writePages(s *rkcyv1.Step, changes []*rkcyv1.Change) {
	for _, change := range changes {
		e, _ := r.lookUp(s.GetConcern(), change.GetKey())
		_ = r.apply(e, &modelapi.Effect{Change: change}) // cannot fail: a page has no scheduled calls
	}
}

// targetOf returns the target of the visit that an outstanding call needs next.
func (r *run) targetOf(s *rkcyv1.Step) *rkcyv1.Step {
	if e := r.find(s); e != nil && e.awaited != nil {
		s = e.awaited
	}
	return txnstate.Hint(s)
}
