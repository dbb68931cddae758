package apachekafka_test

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

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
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

func TestKafkaKeepsDataAcrossRestarts(t *testing.T) {
	needKafka(t)
	ctx := within(t, 3*time.Minute)
	cfg := apachekafka.Config{DataDir: t.TempDir()}
	k, err := apachekafka.Start(ctx, cfg)
	noError(t, err)
	t.Cleanup(func() { _ = k.Close() })
	kafkatest.CreateTopic(ctx, t, k.Bootstrap(), "kept", 1)
	kafkatest.Append(ctx, t, k.Bootstrap(), "kept", "one")

	noError(t, k.KillBroker(0))
	noError(t, k.StartBroker(ctx, 0))
	kafkatest.Append(ctx, t, k.Bootstrap(), "kept", "two")

	// Starting on a port that is in use fails with a clear error.
	_, err = apachekafka.Start(ctx, apachekafka.Config{Addr: k.Bootstrap()})
	if err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("start on a port in use: %v", err)
	}
	// Starting in a directory that is in use also fails, because two brokers would corrupt it.
	_, err = apachekafka.Start(ctx, cfg)
	if err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("start in a directory in use: %v", err)
	}

	noError(t, k.Close())
	noError(t, k.Close())                     // closing twice is harmless
	again, err := apachekafka.Start(ctx, cfg) // restarts on different ports
	noError(t, err)
	k = again
	defer func() { noError(t, k.Close()) }()
	if got := strings.Join(kafkatest.ReadAll(ctx, t, k.Bootstrap(), "kept"), " "); got != "one two" {
		t.Errorf("read %q", got)
	}
	// Close must also stop a paused broker.
	noError(t, k.PauseBroker(0))
}

func TestKafkaClusterSurvivesBrokerFailure(t *testing.T) {
	needKafka(t)
	ctx := within(t, 4*time.Minute)
	k, err := apachekafka.Start(ctx, apachekafka.Config{Brokers: 3, HeapMB: 256})
	noError(t, err)
	dir := k.DataDir()
	defer func() {
		noError(t, k.Close())
		if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the temporary directory still exists: %v", err)
		}
	}()
	kafkatest.CreateTopic(ctx, t, k.Bootstrap(), "kept", 3)
	kafkatest.Append(ctx, t, k.Bootstrap(), "kept", "one")
	noError(t, k.KillBroker(1))
	kafkatest.Append(ctx, t, k.Bootstrap(), "kept", "two")
	noError(t, k.StartBroker(ctx, 1))
	noError(t, k.PauseBroker(2))
	kafkatest.Append(ctx, t, k.Bootstrap(), "kept", "three")
	noError(t, k.ResumeBroker(2))
	// A write with an unknown outcome was retried, so it may appear twice.
	if got := strings.Join(slices.Compact(kafkatest.ReadAll(ctx, t, k.Bootstrap(), "kept")), " "); got != "one two three" {
		t.Errorf("read %q", got)
	}
}

func TestKafkaStartErrorIncludesLog(t *testing.T) {
	needKafka(t)
	_, err := apachekafka.Start(within(t, time.Minute), apachekafka.Config{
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
	if _, err := apachekafka.Start(ctx, apachekafka.Config{}); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}

func TestKafkaRejectsInvalidConfig(t *testing.T) {
	_, err := apachekafka.Start(t.Context(), apachekafka.Config{Addr: "0.0.0.0:9092", Brokers: -1, HeapMB: 1})
	for _, want := range []string{"loopback", "the number of brokers is -1", "heap"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q is not in %v", want, err)
		}
	}
}

func TestKafkaJarsRejectsVersionWithoutChecksums(t *testing.T) {
	t.Setenv(apachekafka.EnvVersion, "3.0.0")
	if _, err := apachekafka.Jars(t.Context(), "", nil); err == nil || !strings.Contains(err.Error(), `"3.0.0"`) ||
		!strings.Contains(err.Error(), apachekafka.Oldest) {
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
	k, err := apachekafka.Start(within(t, time.Minute), apachekafka.Config{DataDir: dir})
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
	testkit.Until(t, "the broker is ready", func() bool {
		var err error
		addr, err = os.ReadFile(filepath.Join(dir, "ready"))
		return err == nil
	})
	noError(t, parent.Process.Signal(syscall.SIGKILL))
	_ = parent.Wait()
	testkit.Until(t, "the broker is gone", func() bool {
		c, err := net.Dial("tcp", string(addr))
		if err == nil {
			_ = c.Close()
		}
		return err != nil
	})
}
