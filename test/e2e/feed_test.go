package e2e

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/storage/kafkalog"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// change is one record of the character change feed.
type change struct {
	key           string
	version       uint64
	id            txn.ID
	before, after *rpgv1.Currency // before is nil for a new instance
}

// feed summarizes the character storage topic.
type feed struct {
	byTxn map[txn.ID][]change
	last  map[string]change
}

// readFeed reads the change feed. It checks that the versions of each instance are consecutive from
// 1, and that no balance is negative.
func readFeed(s *system) *feed {
	s.t.Helper()
	f := &feed{byTxn: map[txn.ID][]change{}, last: map[string]change{}}
	topic := s.names().StorageTopic("character")
	s.readAll(topic, func(r logrecord.Record) error {
		c := &rkcyv1.Change{}
		if err := proto.Unmarshal(r.Value, c); err != nil || c.GetOutcomes() != nil {
			return err
		}
		at := fmt.Sprintf("%s[%d]@%d: %s", r.Topic, r.Partition, r.Offset, c.GetKey())
		switch {
		case string(r.Key) != c.GetKey():
			s.t.Errorf("%s: the record's key is %q", at, r.Key)
		case logrecord.PartitionFor(r.Key, partitions) != r.Partition:
			s.t.Errorf("%s: is in the wrong partition", at)
		}
		before := f.last[c.GetKey()]
		if got, want := c.GetAfter().GetVersion(), before.version+1; got != want {
			s.t.Errorf("%s: version %d follows %d", at, got, before.version)
		}
		after := &rpgv1.Character{}
		if err := proto.Unmarshal(c.GetAfter().GetValue(), after); err != nil {
			return err
		}
		now := change{
			key: c.GetKey(), version: c.GetAfter().GetVersion(), id: txn.ID(c.GetTxnId()), before: before.after, after: after.GetCurrency(),
		}
		if now.after.GetGold() < 0 || now.after.GetFaction_0() < 0 {
			s.t.Errorf("%s: negative balance %v", at, now.after)
		}
		f.last[now.key] = now
		f.byTxn[now.id] = append(f.byTxn[now.id], now)
		return nil
	})
	return f
}

// readAll reads every committed record of a topic, partition by partition.
func (s *system) readAll(topic string, fn func(logrecord.Record) error) {
	s.t.Helper()
	if err := audit.ReadAll(s.t.Context(), s.stream(), topic, partitions, fn); err != nil {
		s.t.Fatal(err)
	}
}

// openLocks returns the locks and suspended visits in the state topics.
func openLocks(s *system) (all []audit.OpenLock) {
	s.t.Helper()
	for _, topic := range s.topicsOf(topology.KindState) {
		locks, err := audit.OpenLocks(s.t.Context(), s.stream(), topic, partitions)
		if err != nil {
			s.t.Fatal(err)
		}
		all = append(all, locks...)
	}
	return all
}

// awaitIdle waits until all input is processed and no locks remain. If that times out, it logs the
// remaining locks, the outcomes of their transactions, and the stall report. If a lock is missing
// from the stall report, no processor holds it and it exists only in the state topic.
func awaitIdle(s *system) {
	s.t.Helper()
	idle := false
	defer func() {
		if idle {
			return
		}
		env := []string{platformfile.EnvKafkaBootstrap + "=" + s.kafka, platformfile.EnvPostgresDSN + "=" + s.dsn}
		for _, lock := range openLocks(s) {
			outcome := rpg(s.t, env, "-f", s.file, "txn", "resolve", lock.TxnID.String(), "--dry-run")
			s.t.Logf("transaction %v has left %s\n%s%s", lock.TxnID, lock.Description, outcome.stdout, outcome.stderr)
		}
		status := rpg(s.t, env, "-f", s.file, "status")
		s.t.Logf("status:\n%s%s", status.stdout, status.stderr)
	}()
	for _, topic := range s.topicsOf(topology.KindProcess) {
		testkit.Eventually(s.t, "the probes are written", func() error {
			return kafkalog.Probe(s.t.Context(), s.stream(), logrecord.Partitions(topic, partitions))
		})
	}
	testkit.Eventually(s.t, "every lock is released", func() error {
		if n := undone(s); n > 0 {
			return fmt.Errorf("%d offsets are left", n)
		}
		if n := len(openLocks(s)); n > 0 {
			return fmt.Errorf("%d locks or suspended visits are left", n)
		}
		return nil
	})
	idle = true
}

// undone returns the number of offsets in the process topics that have not been processed yet. When
// it returns 0 after a probe, all changes have reached the change feed.
func undone(s *system) int64 {
	s.t.Helper()
	sum := int64(0)
	for _, topic := range s.topicsOf(topology.KindProcess) {
		n, err := audit.Lag(s.t.Context(), s.stream(), s.names().ProcessGroup(), topic, partitions)
		if err != nil {
			s.t.Fatal(err)
		}
		sum += n
	}
	return sum
}

func (s *system) topicsOf(kind topology.Kind) (out []string) {
	s.t.Helper()
	for topic := range s.topics() {
		if name, _, _, k, _, _ := topology.ParseTopic(topic); name == s.name && k == kind {
			out = append(out, topic)
		}
	}
	return out
}

// deadLettersOf returns a Concern's dead letters.
func deadLettersOf(s *system, concern string) []*rkcyv1.DeadLetter {
	s.t.Helper()
	var out []*rkcyv1.DeadLetter
	err := audit.ReadAll(s.t.Context(), s.stream(), s.names().DeadLetterTopic(concern), 1, func(r logrecord.Record) error {
		q := &rkcyv1.DeadLetter{}
		if err := proto.Unmarshal(r.Value, q); err != nil {
			return err
		}
		out = append(out, q)
		return nil
	})
	if err != nil {
		s.t.Fatal(err)
	}
	return out
}
