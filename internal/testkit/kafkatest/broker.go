package kafkatest

import (
	"context"
	"crypto/rand"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
)

// EnvKafka is the environment variable with the host:port of a running broker. If it is set, tests
// use that broker instead of starting an embedded one.
const EnvKafka = apachekafka.EnvKafka

// Broker returns the address of a broker that runs until the test ends.
func Broker(t testing.TB) string {
	t.Helper()
	if at := os.Getenv(EnvKafka); at != "" {
		return at
	}
	b, err := devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.Close)
	return b.Bootstrap()
}

// Cluster returns a kfake cluster that runs until the test ends, for tests that inject faults or need
// several brokers. It ignores EnvKafka. A kfake.ListenFn among opts must call devbroker.Listen.
// kfake.TLS is not supported, because that listener would reject the handshake.
func Cluster(t testing.TB, opts ...kfake.Opt) *kfake.Cluster {
	t.Helper()
	c, err := kfake.NewCluster(append([]kfake.Opt{kfake.ListenFn(devbroker.Listen)}, opts...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// Config returns a client configuration for Broker(t).
func Config(t testing.TB) kafka.Config {
	t.Helper()
	level := slog.LevelWarn
	if testing.Verbose() {
		level = slog.LevelInfo
	}
	return kafka.Config{
		Bootstrap: Broker(t), Logger: slog.New(slog.NewTextHandler(testWriter{t}, &slog.HandlerOptions{Level: level})),
	}
}

// Name returns prefix with a random suffix, so that tests can share a broker. When the test ends, the topics whose
// names contain the result are deleted from the broker in EnvKafka.
func Name(t testing.TB, prefix string) string {
	name := prefix + "-" + strings.ToLower(rand.Text()[:10])
	if at := os.Getenv(EnvKafka); at != "" {
		t.Cleanup(func() {
			if err := deleteTopics(at, name); err != nil {
				t.Errorf("delete the topics of %s: %v", name, err)
			}
		})
	}
	return name
}

// deleteTopics deletes the topics whose names contain name.
func deleteTopics(bootstrap, name string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	admin, err := kafka.NewAdmin(kafka.Config{Bootstrap: bootstrap})
	if err != nil {
		return err
	}
	defer admin.Close()
	topics, err := admin.Topics(ctx)
	if err != nil {
		return err
	}
	maps.DeleteFunc(topics, func(topic string, _ int) bool { return !strings.Contains(topic, name) })
	return admin.DeleteTopics(ctx, slices.Collect(maps.Keys(topics)))
}

type testWriter struct{ t testing.TB }

func (w testWriter) Write(p []byte) (int, error) {
	// t.Log panics after the test has ended, and a goroutine may still log during cleanup.
	defer func() { _ = recover() }()
	w.t.Log(strings.TrimSuffix(string(p), "\n"))
	return len(p), nil
}
