package faults

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

// ownBrokers starts three brokers for one scenario. They keep their data in dir, or in a temporary
// directory if dir is empty.
func ownBrokers(t *testing.T, dir string, properties map[string]string) *apachekafka.Cluster {
	t.Helper()
	return ownCluster(t, apachekafka.Config{Brokers: 3, HeapMB: 320, DataDir: dir, Properties: properties})
}

func ownCluster(t *testing.T, cfg apachekafka.Config) *apachekafka.Cluster {
	t.Helper()
	if err := stopSharedBrokers(); err != nil { // a small machine cannot run these brokers in addition to the shared three
		t.Fatal(err)
	}
	k, err := apachekafka.Start(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if keep := os.Getenv(envLogs); keep != "" && t.Failed() {
			for i := range cfg.Brokers {
				log, _ := os.ReadFile(filepath.Join(k.DataDir(), fmt.Sprint("broker-", i), "server.log"))
				_ = os.WriteFile(filepath.Join(keep, fmt.Sprintf("%s-broker-%d.log",
					strings.ReplaceAll(t.Name(), "/", "-"), i+1)), log, 0o600)
			}
		}
		if err := k.Close(); err != nil {
			t.Error(err)
		}
	})
	return k
}

// threeBrokers starts ownBrokers, an edge and two processors, and puts them under load.
func threeBrokers(t *testing.T, dir string) (*apachekafka.Cluster, *arena, *process, *load) {
	t.Helper()
	k := ownBrokers(t, dir, nil)
	a := newArena(t, k.Bootstrap(), devpostgres.Test(t).NewDatabase(t), allActive)
	edge := a.launch("edge", edger)
	a.launch("processor-1", both).await()
	a.launch("processor-2", both).await()
	l := startLoad(t, edge)
	l.succeed(100)
	return k, a, edge, l
}

// brokers is the scenario that kills and restarts each of three brokers in turn, which forces the
// Kafka controller and the group coordinators to move. It then freezes one broker and kills
// another, so that too few in-sync replicas remain to accept writes.
func brokers(t *testing.T) {
	k, a, edge, l := threeBrokers(t, "")
	report := func(what string, began time.Time) {
		took := l.succeed(1)
		l.succeed(40)
		t.Logf("%s: 41 operations succeeded within %v, the first within %v",
			what, time.Since(began).Round(10*time.Millisecond), took.Round(10*time.Millisecond))
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for i := range 3 {
		began := time.Now()
		must(k.KillBroker(i))
		report(fmt.Sprintf("broker %d killed", i+1), began)
		began = time.Now()
		must(k.StartBroker(t.Context(), i))
		report(fmt.Sprintf("broker %d started again", i+1), began)
	}
	began := time.Now()
	must(k.PauseBroker(1))
	report("broker 2 frozen", began)
	must(k.KillBroker(2))
	at := l.ok.Load()
	for range 30 { // let in-flight requests end
		time.Sleep(100 * time.Millisecond)
	}
	t.Logf("two of three brokers down: %d operations succeeded in 3 s", l.ok.Load()-at)
	began = time.Now()
	must(errors.Join(k.ResumeBroker(1), k.StartBroker(t.Context(), 2)))
	report("all brokers restored", began)
	l.stop()
	if n := a.crashVerdicts(); n > 0 {
		t.Errorf("%d healthy processors were removed from the group", n)
	}
	l.verify(a, 300, edge)
}
