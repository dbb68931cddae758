package programtest

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/storage/kafkalog"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
)

// AwaitIdle waits until all input is processed and no locks remain. If that times out, it logs the
// remaining locks, the outcomes of their transactions, and the stall report. If a lock is missing
// from the stall report, no processor holds it and it exists only in the state topic.
func AwaitIdle(s *Platform) {
	s.T.Helper()
	idle := false
	defer func() {
		if idle {
			return
		}
		env := []string{platformfile.EnvKafkaBootstrap + "=" + s.Kafka, platformfile.EnvPostgresDSN + "=" + s.DSN}
		for _, lock := range openLocks(s) {
			outcome := RPG(s.T, env, "-f", s.File, "txn", "resolve", lock.TxnID.String(), "--dry-run")
			s.T.Logf("transaction %v has left %s\n%s%s", lock.TxnID, lock.Description, outcome.Stdout, outcome.Stderr)
		}
		status := RPG(s.T, env, "-f", s.File, "status")
		s.T.Logf("status:\n%s%s", status.Stdout, status.Stderr)
	}()
	for _, topic := range s.topicsOf(topology.KindProcess) {
		testkit.Eventually(s.T, "the probes are written", func() error {
			return kafkalog.Probe(s.T.Context(), s.KafkaConfig(), logrecord.Partitions(topic, Partitions))
		})
	}
	testkit.Eventually(s.T, "every lock is released", func() error {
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

// openLocks returns the locks and suspended visits in the state topics.
func openLocks(s *Platform) (all []audit.OpenLock) {
	s.T.Helper()
	for _, topic := range s.topicsOf(topology.KindState) {
		locks, err := audit.OpenLocks(s.T.Context(), s.KafkaConfig(), topic, Partitions)
		if err != nil {
			s.T.Fatal(err)
		}
		all = append(all, locks...)
	}
	return all
}

// undone returns the number of offsets in the process topics that have not been processed yet. When
// it returns 0 after a probe, all changes have reached the change feed.
func undone(s *Platform) int64 {
	s.T.Helper()
	sum := int64(0)
	for _, topic := range s.topicsOf(topology.KindProcess) {
		n, err := audit.Lag(s.T.Context(), s.KafkaConfig(), s.Names().ProcessGroup(), topic, Partitions)
		if err != nil {
			s.T.Fatal(err)
		}
		sum += n
	}
	return sum
}
