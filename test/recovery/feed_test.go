package recovery

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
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
func readFeed(s *programtest.Platform) *feed {
	s.T.Helper()
	f := &feed{byTxn: map[txn.ID][]change{}, last: map[string]change{}}
	topic := s.Names().StorageTopic("character")
	readAll(s, topic, func(r logrecord.Record) error {
		c := &rkcyv1.Change{}
		if err := proto.Unmarshal(r.Value, c); err != nil || c.GetOutcomes() != nil {
			return err
		}
		at := fmt.Sprintf("%s[%d]@%d: %s", r.Topic, r.Partition, r.Offset, c.GetKey())
		switch {
		case string(r.Key) != c.GetKey():
			s.T.Errorf("%s: the record's key is %q", at, r.Key)
		case logrecord.PartitionFor(r.Key, programtest.Partitions) != r.Partition:
			s.T.Errorf("%s: is in the wrong partition", at)
		}
		before := f.last[c.GetKey()]
		if got, want := c.GetAfter().GetVersion(), before.version+1; got != want {
			s.T.Errorf("%s: version %d follows %d", at, got, before.version)
		}
		after := &rpgv1.Character{}
		if err := proto.Unmarshal(c.GetAfter().GetValue(), after); err != nil {
			return err
		}
		now := change{
			key: c.GetKey(), version: c.GetAfter().GetVersion(), id: txn.ID(c.GetTxnId()), before: before.after, after: after.GetCurrency(),
		}
		if now.after.GetGold() < 0 || now.after.GetFaction_0() < 0 {
			s.T.Errorf("%s: negative balance %v", at, now.after)
		}
		f.last[now.key] = now
		f.byTxn[now.id] = append(f.byTxn[now.id], now)
		return nil
	})
	return f
}

// readAll reads every committed record of a topic, partition by partition.
func readAll(s *programtest.Platform, topic string, fn func(logrecord.Record) error) {
	s.T.Helper()
	if err := audit.ReadAll(s.T.Context(), s.KafkaConfig(), topic, programtest.Partitions, fn); err != nil {
		s.T.Fatal(err)
	}
}

// deadLettersOf returns a Concern's dead letters.
func deadLettersOf(s *programtest.Platform, concern string) []*rkcyv1.DeadLetter {
	s.T.Helper()
	var out []*rkcyv1.DeadLetter
	err := audit.ReadAll(s.T.Context(), s.KafkaConfig(), s.Names().DeadLetterTopic(concern), 1, func(r logrecord.Record) error {
		q := &rkcyv1.DeadLetter{}
		if err := proto.Unmarshal(r.Value, q); err != nil {
			return err
		}
		out = append(out, q)
		return nil
	})
	if err != nil {
		s.T.Fatal(err)
	}
	return out
}
