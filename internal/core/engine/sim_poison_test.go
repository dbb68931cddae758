package engine

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/saga"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// simLethal models handlers that kill their process.
type simLethal struct {
	// kills counts the processes that each transaction has killed. It is nil if no handler is
	// lethal.
	kills map[txn.ID]int
	// tooMany is a transaction that has killed more than maxSimKills processes.
	tooMany *txn.ID
	// If counted is true, takeovers count crashes, as they do in production. Otherwise lethal
	// handlers go undetected.
	counted bool
	// dead is set from the kill until the worker is replaced. The engine keeps running, but its
	// output is discarded.
	dead bool
}

// makeLethal turns panics, rejected compensations and some payments into the death of the process.
func (s *sim) makeLethal(counted bool) {
	s.lethal = simLethal{kills: map[txn.ID]int{}, counted: counted}
	for _, served := range s.served {
		def := modelOf(served).Definition
		def.Commands = slices.Clone(def.Commands)
		at := slices.IndexFunc(def.Commands, func(c rkcyimpl.Command) bool { return c.Name == "Panic" })
		def.Commands[at].Run = func(ctx concern.Context, _, _ proto.Message) (proto.Message, error) { return nil, s.kill(ctx.TxnID()) }
		served.Model = mustModel(s.t, def)
	}
	rejectUndo := s.rejectUndo
	s.rejectUndo = func(id txn.ID) error {
		if s.edge.reluctant[id] == errcode.FailedPrecondition {
			return s.kill(id)
		}
		return rejectUndo(id)
	}
}

// maxSimKills is the number of processes that one transaction may kill before the test fails. It is
// generous because the simulation's other crashes can delay the dead letter.
const maxSimKills = 40

func (s *sim) kill(id txn.ID) error {
	s.say("a handler of %v kills its process", id)
	if s.lethal.dead {
		return txn.Errorf(errcode.Internal, "the process was dead already")
	}
	s.lethal.dead = true
	s.lethal.kills[id]++
	if s.lethal.kills[id] > maxSimKills {
		s.lethal.tooMany = &id // don't call s.fail here: the engine would recover its panic
	}
	return txn.Errorf(errcode.Internal, "the process is dead")
}

// killInCall lets some external calls kill the process, after they have reached the other service.
func (s *sim) killInCall(c *saga.Call) {
	if id := c.Context.TxnID(); s.lethal.kills != nil && c.Command.Name == "Pay" && id[15]%8 == 0 {
		_ = s.kill(id)
	}
}

// died replaces a worker if a handler has killed its process, and reports whether it did.
func (cl *simCluster) died(w *simWorker) bool {
	if !cl.sim.lethal.dead {
		return false
	}
	if id := cl.sim.lethal.tooMany; id != nil {
		cl.sim.fail("%v has killed more than %d processes", *id, maxSimKills)
	}
	cl.crash(w)
	cl.sim.lethal.dead = false
	return true
}

// savePoisonCandidates writes the checkpoints that record the attempts of handlers.
func (cl *simCluster) savePoisonCandidates(e *Engine) {
	for tp, c := range e.PoisonCandidates {
		if !cl.sim.lethal.dead {
			cl.sim.brokers.append([]logrecord.Record{c.Record(e.env.partitions[tp].stateTP())})
		}
	}
}

// recordAttempts resumes an engine until it is no longer halted.
func (cl *simCluster) recordAttempts(e *Engine) {
	for e.Halted() {
		cl.savePoisonCandidates(e)
		e.resume()
	}
}

// lethalDeadLetters returns the dead letters of handlers that killed their process.
func (ch *simChecker) lethalDeadLetters() (out []*rkcyv1.DeadLetter) {
	for _, c := range ch.sim.concerns {
		for _, r := range ch.sim.brokers.read(logrecord.TopicPartition{Topic: "error." + c}, 0) {
			q := &rkcyv1.DeadLetter{}
			ch.sim.unmarshal(r.Value, q)
			if strings.Contains(q.GetReason(), "crashed its process") {
				out = append(out, q)
			}
		}
	}
	return out
}

// Handlers that kill their process are dead-lettered, whether they run for a request, a timer, a
// compensation or an external call. No other transaction is dead-lettered, and all guarantees hold.
func TestSimulationLethalHandlers(t *testing.T) {
	t.Parallel()
	first, last := uint64(1), uint64(*simSeeds/5)
	if *simSeed != 0 {
		first, last = *simSeed, *simSeed
	}
	commands := map[string]int{}
	missing := func() bool {
		return *simSeed == 0 && (commands["Panic"] == 0 || commands["Unappend"] == 0 || commands["Pay"] == 0)
	}
	for seed := first; seed <= last || missing() && seed <= last+200; seed++ { // lethal compensations are rare
		s, err := runSeed(t, seed, func(s *sim) { s.verbose = *simSeed != 0; s.makeLethal(true) })
		for _, q := range s.checker.lethalDeadLetters() {
			step := &rkcyv1.Step{}
			s.unmarshal(q.GetValue(), step)
			commands[step.GetCommand()]++
			if id := txn.ID(q.GetTxnId()); s.lethal.kills[id] == 0 {
				err = fmt.Errorf("%s of %v was dead-lettered, but has not killed a process", step.GetCommand(), id)
			}
		}
		if err != nil {
			t.Fatalf("run it again with -sim.seed=%d: %v", seed, err)
		}
	}
	t.Log(commands)
	if missing() {
		t.Errorf("some kinds of handlers were never dead-lettered: %v", commands)
	}
}
