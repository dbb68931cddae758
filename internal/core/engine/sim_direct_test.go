package engine

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// checkDirect verifies read-your-writes for the responses of a batch that is in the journal, at a
// time when its worker has not yet learned of the commit. A client that has a response may
// immediately read the written instances from their owners. Each read must wait, or return that
// write or a later one.
func (ch *simChecker) checkDirect(records []logrecord.Record) {
	if ch.sim.moving.on { // the check supports only the first generation of topics
		return
	}
	var responses []logrecord.Record
	for _, r := range records {
		responses = append(responses, r.Split()...)
	}
	for _, r := range responses {
		response := &rkcyv1.Response{}
		ch.sim.unmarshal(r.Value, response)
		x := ch.sim.edge.txns[txn.ID(response.GetTxnId())]
		if x == nil || response.GetError() != nil || len(response.GetOriginalTxnId()) > 0 {
			continue
		}
		for i, step := range x.steps {
			if step.Access == rkcyv1.Access_ACCESS_WRITE && step.Command != "Pay" &&
				!isSkipped(scriptResults(response, x.saga, len(x.steps))[i]) {
				ch.checkDirectRead(x.id, step.Concern, step.Key)
			}
		}
	}
}

func (ch *simChecker) checkDirectRead(id txn.ID, concern, key string) {
	topic, n, err := ch.sim.Route(concern, key)
	if err != nil {
		ch.sim.fail("%v", err)
	}
	tp := logrecord.TopicPartition{Topic: topic, Partition: n}
	for _, w := range ch.sim.cluster.workers {
		p := w.engine.env.partitions[tp]
		if p == nil || w.generation != ch.sim.cluster.generation {
			continue // not the owner: its lease has ended
		}
		if ch.sim.bugs.readsPastLocks {
			p.instances.RemoveIntent(key, id)
		}
		look := p.instances.View().Read(key, &cache.Barrier{})
		holdsLock := slices.ContainsFunc(p.locks.Of(id), func(l *locktable.Lock) bool { return l.Key == key })
		if ch.sim.bugs.readsPastCommits && !holdsLock {
			look = p.instances.View().Lookup(key)
		}
		if look.Wait != nil {
			ch.directWaits++
			continue
		}
		ch.directReads++
		value := look.Value
		if value == nil {
			value = ch.sim.database.rows[concern+"/"+key]
		}
		if look.Absent && value.GetVersion() > 0 {
			ch.sim.fail("a read of %s/%s after %s finds that it does not exist", concern, key, id)
		}
		changes := ch.feed[logrecord.TopicPartition{Topic: "storage." + concern, Partition: n}]
		at := -1
		for i, c := range changes {
			if c.GetKey() == key && txn.ID(c.GetTxnId()) == id {
				at = i
			}
		}
		if at < 0 {
			ch.sim.fail("a read of %s/%s does not wait for the change of %s, which is not committed yet", concern, key, id)
		}
		if !slices.ContainsFunc(changes[at:], func(c *rkcyv1.Change) bool {
			return c.GetKey() == key && proto.Equal(c.GetAfter(), value)
		}) {
			ch.sim.fail("a read of %s/%s after %s returns an earlier state", concern, key, id)
		}
	}
}
