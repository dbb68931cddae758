// Package registrytest provides platform files for tests, publishes them, and keeps the sessions of test members.
package registrytest

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Good is a valid platform file with many settings.
//
//nolint:gosec // not a real password
const Good = `
name: rpg # what it is called
environment: test
replication_factor: 3
kafka:
  bootstrap: "one:9092, two:9092"
  extra:
    security.protocol: SASL_SSL
    socket.keepalive.enable: true
concerns:
  - name: player
    partitions: 8
    retention: {storage: forever, dead_letter: 1h30m}
  - name: character
storage:
  targets:
    - name: main
      dsn: postgres://rpg:secret@db:5432/rpg
    - {name: report, role: secondary, dsn: "host=other dbname=rpg"}
edge:
  http: :8080
  grpc: 0.0.0.0:9090
  max_in_flight: 100
  allowed_origins: ["https://game.example"]
  trusted_proxies: [10.0.0.0/8, "::1"]
processor:
  cache_bytes: 1GiB
  workers: 4
`

// Broker starts an in-process cluster of n brokers, which is closed when the test ends.
func Broker(t *testing.T, n int) kafka.Config {
	t.Helper()
	_, log := Cluster(t, n)
	return log
}

// Cluster is like Broker, but also returns the cluster, so that a test can inject faults.
func Cluster(t *testing.T, n int) (*kfake.Cluster, kafka.Config) {
	t.Helper()
	c := kafkatest.Cluster(t, kfake.NumBrokers(n))
	return c, kafka.Config{Bootstrap: strings.Join(c.ListenAddrs(), ",")}
}

// Parse parses a platform file, and fails the test if it is invalid.
func Parse(t *testing.T, text string) platformfile.Config {
	t.Helper()
	c, err := platformfile.Parse([]byte(text), "test.yaml")
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// Small is a platform file with one Concern.
const Small = "name: rpg\nconcerns:\n  - {name: player, partitions: 2}\n"

// Update applies a platform file.
func Update(t *testing.T, log kafka.Config, text string) (*rollout.Update, *rkcyv1.PlatformVersion) {
	t.Helper()
	return Apply(t, log, Parse(t, text))
}

// Apply is like Update for a parsed file.
func Apply(t *testing.T, log kafka.Config, cfg platformfile.Config) (*rollout.Update, *rkcyv1.PlatformVersion) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	u, err := rollout.PrepareUpdate(ctx, log, cfg)
	if err != nil {
		t.Fatal(err)
	}
	v, err := u.Apply(ctx, "tester")
	if err != nil {
		t.Fatal(err)
	}
	return u, v
}

// KeepSession announces a member, and keeps its session until leave is called.
func KeepSession(t *testing.T, log kafka.Config, names topology.Names, member *rkcyv1.Member) (leave func()) {
	t.Helper()
	m := registry.NewMembership(log, names, member, 6*time.Second)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := m.Run(ctx); err != nil {
			t.Error(err)
		}
	}()
	leave = func() { cancel(); <-done }
	t.Cleanup(leave)
	select {
	case <-m.Joined():
	case <-done:
		t.Fatal("the member has not joined")
	}
	return leave
}
