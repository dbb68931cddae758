package engine

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// checkDirect is called when records are in the log, and before the worker that
// wrote them knows. Whoever sees a response in them may read at once, from the
// owner of each instance that the transaction wrote: it waits, or sees what was
// written, or something later.
func (s *sim) checkDirect(records []record.Record) {
	if s.moving.on { // it looks at the topics of one generation
		return
	}
	var responses []record.Record
	for _, r := range records {
		responses = append(responses, r.Split()...)
	}
	for _, r := range responses {
		response := &rkcyv1.Response{}
		s.unmarshal(r.Value, response)
		x := s.txns[txn.ID(response.GetTxnId())]
		if x == nil || response.GetError() != nil || len(response.GetOriginalTxnId()) > 0 {
			continue
		}
		for i, step := range x.steps {
			if step.Access == rkcyv1.Access_ACCESS_WRITE && step.Command != "Pay" && !response.GetResults()[i].GetSkipped() {
				s.checkDirectRead(x.id, step.Concern, step.Key)
			}
		}
	}
}

func (s *sim) checkDirectRead(id txn.ID, concern, key string) {
	topic, n, err := s.Route(concern, key)
	if err != nil {
		s.fail("%v", err)
	}
	tp := record.TopicPartition{Topic: topic, Partition: n}
	for _, w := range s.workers {
		p := w.engine.env.partitions[tp]
		if p == nil || w.generation != s.generation {
			continue // not the owner: its lease has ended
		}
		if s.readsPastLocks {
			p.instances.RemoveIntent(key, id)
		}
		session := !s.readsPastCommits || p.locks.Find(id, key) != nil
		look := p.instances.View().Lookup(key, session, []txn.ID{id})
		if look.Wait != nil {
			if many := p.instances.View().Lookup(key, true, make([]txn.ID, cache.MaxSession)); many.Wait == nil && !many.Uncertain {
				s.fail("who was told of more than it can name reads %s/%s without %s", concern, key, id)
			}
			s.directWaits++
			continue
		}
		s.directReads++
		value := look.Value
		if value == nil {
			value = s.database[concern+"/"+key]
		}
		changes := s.feed[record.TopicPartition{Topic: "storage." + concern, Partition: n}]
		at := -1
		for i, c := range changes {
			if c.GetKey() == key && txn.ID(c.GetTxnId()) == id {
				at = i
			}
		}
		if at < 0 {
			s.fail("a read of %s/%s does not wait for the change of %s, which is not there", concern, key, id)
		}
		if !slices.ContainsFunc(changes[at:], func(c *rkcyv1.Change) bool { return c.GetKey() == key && proto.Equal(c.GetAfter(), value) }) {
			s.fail("a read of %s/%s after %s sees what was there before it", concern, key, id)
		}
	}
}
