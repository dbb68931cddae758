package devbroker_test

import (
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/dev/childproc"
	"github.com/rocketcycle/rocketcycle/internal/dev/devbroker"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// needKafka skips the test, with a prominent message, if Apache Kafka cannot be started.
func needKafka(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("SKIPPED, NOT TESTED: Apache Kafka, for -short")
	}
	childproc.Need(t, "java")
	childproc.Need(t, "mvn")
}

func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// create creates a topic with one partition.
func create(ctx context.Context, t *testing.T, bootstrap, topic string, replication int) {
	t.Helper()
	admin, err := kafka.NewAdmin(kafka.Config{Bootstrap: bootstrap})
	noError(t, err)
	defer admin.Close()
	_, err = admin.EnsureTopics(ctx, []kafka.TopicSpec{{Name: topic, Partitions: 1, Replication: replication}})
	noError(t, err)
}

// write appends one record, retrying if necessary, and returns its offset.
func write(ctx context.Context, t *testing.T, bootstrap, topic, value string) int64 {
	t.Helper()
	p, err := kafka.NewProducer(kafka.Config{Bootstrap: bootstrap})
	noError(t, err)
	defer p.Close()
	for {
		last, err := p.Deliver(ctx, []record.Record{{Topic: topic, Value: []byte(value)}}).Wait(ctx)
		if err == nil {
			return last[record.TopicPartition{Topic: topic}]
		}
		t.Logf("retrying: %v", err)
		if ctx.Err() != nil {
			t.Fatal(err)
		}
	}
}

// proof is the value of a record that is written only to find the end of a topic.
const proof = "proof"

// read returns all values in a topic with one partition. It writes a record first, because a
// deposed leader can report a stale end offset but cannot acknowledge a write.
func read(ctx context.Context, t *testing.T, bootstrap, topic string) []string {
	t.Helper()
	cfg, tp := kafka.Config{Bootstrap: bootstrap}, record.TopicPartition{Topic: topic}
	end := write(ctx, t, bootstrap, topic, proof)
	r, err := kafka.NewReader(cfg)
	noError(t, err)
	defer r.Close()
	var out []string
	_, err = r.ReadUntil(ctx, tp, kafka.OffsetBeginning, end, func(rec record.Record) error {
		if string(rec.Value) != proof {
			out = append(out, string(rec.Value))
		}
		return nil
	})
	noError(t, err)
	return out
}

func TestKafkaKeepsDataAcrossRestarts(t *testing.T) {
	needKafka(t)
	ctx := within(t, 3*time.Minute)
	cfg := devbroker.KafkaConfig{DataDir: t.TempDir()}
	k, err := devbroker.StartKafka(ctx, cfg)
	noError(t, err)
	t.Cleanup(func() { _ = k.Close() })
	create(ctx, t, k.Bootstrap(), "kept", 1)
	write(ctx, t, k.Bootstrap(), "kept", "one")

	noError(t, k.KillBroker(0))
	noError(t, k.StartBroker(ctx, 0))
	write(ctx, t, k.Bootstrap(), "kept", "two")

	// Starting on a port that is in use fails with a clear error.
	_, err = devbroker.StartKafka(ctx, devbroker.KafkaConfig{Addr: k.Bootstrap()})
	if err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("start on a port in use: %v", err)
	}
	// Starting in a directory that is in use also fails, because two brokers would corrupt it.
	_, err = devbroker.StartKafka(ctx, cfg)
	if err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("start in a directory in use: %v", err)
	}

	noError(t, k.Close())
	noError(t, k.Close())                        // closing twice is harmless
	again, err := devbroker.StartKafka(ctx, cfg) // restarts on different ports
	noError(t, err)
	k = again
	defer func() { noError(t, k.Close()) }()
	if got := strings.Join(read(ctx, t, k.Bootstrap(), "kept"), " "); got != "one two" {
		t.Errorf("read %q", got)
	}
	// Close must also stop a paused broker.
	noError(t, k.PauseBroker(0))
}

func TestKafkaClusterSurvivesBrokerFailure(t *testing.T) {
	needKafka(t)
	ctx := within(t, 4*time.Minute)
	k, err := devbroker.StartKafka(ctx, devbroker.KafkaConfig{Brokers: 3, HeapMB: 256})
	noError(t, err)
	dir := k.DataDir()
	defer func() {
		noError(t, k.Close())
		if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the temporary directory still exists: %v", err)
		}
	}()
	create(ctx, t, k.Bootstrap(), "kept", 3)
	write(ctx, t, k.Bootstrap(), "kept", "one")
	noError(t, k.KillBroker(1))
	write(ctx, t, k.Bootstrap(), "kept", "two")
	noError(t, k.StartBroker(ctx, 1))
	noError(t, k.PauseBroker(2))
	write(ctx, t, k.Bootstrap(), "kept", "three")
	noError(t, k.ResumeBroker(2))
	// A write with an unknown outcome was retried, so it may appear twice.
	if got := strings.Join(slices.Compact(read(ctx, t, k.Bootstrap(), "kept")), " "); got != "one two three" {
		t.Errorf("read %q", got)
	}
}

func TestKafkaStartErrorIncludesLog(t *testing.T) {
	needKafka(t)
	_, err := devbroker.StartKafka(within(t, time.Minute), devbroker.KafkaConfig{
		Properties: map[string]string{"num.io.threads": "zero"},
	})
	if err == nil || !strings.Contains(err.Error(), "num.io.threads") {
		t.Errorf("got %v", err)
	}
}

func TestKafkaStartEndsWithItsContext(t *testing.T) {
	needKafka(t)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := devbroker.StartKafka(ctx, devbroker.KafkaConfig{}); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}

func TestKafkaRejectsInvalidConfig(t *testing.T) {
	_, err := devbroker.StartKafka(t.Context(), devbroker.KafkaConfig{Addr: "0.0.0.0:9092", Brokers: -1, HeapMB: 1})
	for _, want := range []string{"loopback", "the number of brokers is -1", "heap"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q is not in %v", want, err)
		}
	}
}

func TestKafkaJarsRejectsVersionWithoutChecksums(t *testing.T) {
	t.Setenv(devbroker.EnvKafkaVersion, "3.0.0")
	if _, err := devbroker.KafkaJars(t.Context(), "", nil); err == nil || !strings.Contains(err.Error(), `"3.0.0"`) ||
		!strings.Contains(err.Error(), devbroker.OldestKafka) {
		t.Errorf("error %v, want one that names the version and the alternatives", err)
	}
}

// TestHelperParent is not a real test. It is the parent process that TestKafkaDiesWithItsParent
// kills.
func TestHelperParent(t *testing.T) {
	dir := os.Getenv("RKCY_DEVBROKER_PARENT")
	if dir == "" {
		return
	}
	k, err := devbroker.StartKafka(within(t, time.Minute), devbroker.KafkaConfig{DataDir: dir})
	noError(t, err)
	noError(t, os.WriteFile(filepath.Join(dir, "ready.tmp"), []byte(k.Bootstrap()), 0o600))
	noError(t, os.Rename(filepath.Join(dir, "ready.tmp"), filepath.Join(dir, "ready")))
	select {}
}

func TestKafkaDiesWithItsParent(t *testing.T) {
	needKafka(t)
	ctx := within(t, 2*time.Minute)
	dir := t.TempDir()
	parent := exec.CommandContext(ctx, os.Args[0], "-test.run=^TestHelperParent$")
	parent.Env = append(os.Environ(), "RKCY_DEVBROKER_PARENT="+dir)
	noError(t, parent.Start())
	var addr []byte
	await(ctx, t, "the broker is ready", func() bool {
		var err error
		addr, err = os.ReadFile(filepath.Join(dir, "ready"))
		return err == nil
	})
	noError(t, parent.Process.Signal(syscall.SIGKILL))
	_ = parent.Wait()
	await(ctx, t, "the broker is gone", func() bool {
		c, err := net.Dial("tcp", string(addr))
		if err == nil {
			_ = c.Close()
		}
		return err != nil
	})
}

// await polls until a condition holds, and fails the test if ctx is done first.
func await(ctx context.Context, t *testing.T, what string, holds func() bool) {
	t.Helper()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for !holds() {
		select {
		case <-ctx.Done():
			t.Fatalf("timed out waiting until: %s", what)
		case <-tick.C:
		}
	}
}
