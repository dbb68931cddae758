package devbroker_test

import (
	"bufio"
	"context"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
)

// TestHelperEmbedded is not a real test. It runs the broker in a child process that other tests
// kill.
func TestHelperEmbedded(t *testing.T) {
	dir := os.Getenv("RKCY_DEVBROKER_EMBEDDED")
	if dir == "" {
		return
	}
	b, err := devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{DataDir: dir, Addr: os.Getenv("RKCY_DEVBROKER_ADDR")})
	noError(t, err)
	fmt.Println("ready " + b.Bootstrap())
	_, _ = io.Copy(io.Discard, os.Stdin) // until the parent closes it
	b.Close()
}

// embedded is an embedded broker in another process.
type embedded struct {
	cmd   *exec.Cmd
	stdin io.Closer
	addr  string
	ended sync.Once // allows several callers of wait
}

func startEmbedded(ctx context.Context, t *testing.T, dir, addr string) *embedded {
	t.Helper()
	cmd := exec.CommandContext(ctx, os.Args[0], "-test.run=^TestHelperEmbedded$")
	cmd.Env = append(os.Environ(), "RKCY_DEVBROKER_EMBEDDED="+dir, "RKCY_DEVBROKER_ADDR="+addr)
	cmd.Stderr = os.Stderr
	stdin, err := cmd.StdinPipe()
	noError(t, err)
	out, err := cmd.StdoutPipe()
	noError(t, err)
	noError(t, cmd.Start())
	line, err := bufio.NewReader(out).ReadString('\n')
	at, ok := strings.CutPrefix(strings.TrimSpace(line), "ready ")
	if !ok {
		t.Fatalf("the broker said %q (%v)", line, err)
	}
	e := &embedded{cmd: cmd, stdin: stdin, addr: at}
	t.Cleanup(e.kill)
	return e
}

func (e *embedded) kill() {
	_ = e.cmd.Process.Signal(syscall.SIGKILL)
	e.wait()
}

func (e *embedded) stop() {
	_ = e.stdin.Close()
	e.wait()
}

func (e *embedded) wait() { e.ended.Do(func() { _ = e.cmd.Wait() }) }

func TestEmbeddedLosesNothingWhenKilled(t *testing.T) {
	ctx := within(t, 2*time.Minute)
	dir := t.TempDir()
	b := startEmbedded(ctx, t, dir, "127.0.0.1:0")
	kafkatest.CreateTopic(ctx, t, b.addr, "kept", 1)
	kafkatest.CreateTopic(ctx, t, b.addr, "input", 1)
	cfg := kafka.Config{Bootstrap: b.addr, SendTimeout: 5 * time.Second}
	owner := &listener{}
	group, err := kafka.NewGroup(cfg, kafka.GroupConfig{Group: "g", Topics: []string{"input"}, SessionTimeout: time.Second}, owner)
	noError(t, err)
	defer func() { _ = group.Close() }()
	producer, err := kafka.NewProducer(cfg)
	noError(t, err)
	defer producer.Close()

	acknowledged := map[string]bool{}
	highest, n := int64(0), 0
	input := logrecord.TopicPartition{Topic: "input"}
	// A commit blocks while the broker is down, so it runs in a goroutine. The next commit waits
	// for that goroutine.
	last := make(chan error, 1)
	last <- nil
	commit := func(ctx context.Context, offset int64) error {
		select {
		case <-last:
		case <-ctx.Done():
			return ctx.Err()
		}
		go func() { last <- group.CommitOffsets(map[logrecord.TopicPartition]int64{input: offset}) }()
		select {
		case err := <-last:
			last <- nil
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	for round := range 4 {
		for owner.assigned == 0 {
			_, err := group.Poll(ctx, 10, 50*time.Millisecond)
			noError(t, err)
			noError(t, ctx.Err())
		}
		var killed atomic.Bool
		victim, enough := b, len(acknowledged)+5
		for failed := false; !failed; {
			noError(t, ctx.Err())
			_, err := group.Poll(ctx, 10, 0)
			noError(t, err)
			n++
			value := strconv.Itoa(n)
			attempt, cancel := context.WithTimeout(ctx, 3*time.Second)
			_, err = producer.Deliver(attempt, []logrecord.Record{{Topic: "kept", Value: []byte(value)}}).Wait(attempt)
			if err == nil {
				acknowledged[value] = true
				if err = commit(attempt, int64(n)); err == nil {
					highest = int64(n)
				}
				if len(acknowledged) == enough { // kill the broker during the following writes
					time.AfterFunc(time.Duration(100+50*round)*time.Millisecond, func() {
						killed.Store(true)
						victim.kill()
					})
				}
			}
			cancel()
			failed = err != nil && killed.Load() // earlier failures are expected while the broker starts
		}
		b.kill()
		if round == 2 { // simulate a torn write at the end of each log
			for _, pattern := range []string{"partitions/kept-0/*.dat", "partitions/kept-0/*.idx", "groups.log", "pids.log"} {
				files, err := filepath.Glob(filepath.Join(dir, pattern))
				if err != nil || len(files) == 0 {
					t.Fatalf("no file %s: %v", pattern, err)
				}
				f, err := os.OpenFile(files[len(files)-1], os.O_APPEND|os.O_WRONLY, 0o600)
				noError(t, err)
				_, err = f.WriteString("torn in the middle of a wri")
				noError(t, err)
				noError(t, f.Close())
			}
		}
		b = startEmbedded(ctx, t, dir, b.addr)
	}
	check := func() {
		t.Helper()
		seen := map[string]int{}
		for _, v := range kafkatest.ReadAll(ctx, t, b.addr, "kept") {
			seen[v]++
		}
		for v := range acknowledged {
			if seen[v] == 0 {
				t.Errorf("record %s was acknowledged and is lost", v)
			}
		}
		for v, n := range seen {
			if n > 1 {
				t.Errorf("record %s appears %d times", v, n)
			}
		}
		admin, err := kafka.NewAdmin(kafka.Config{Bootstrap: b.addr})
		noError(t, err)
		defer admin.Close()
		got, err := admin.GroupOffsets(ctx, "g", []logrecord.TopicPartition{input})
		noError(t, err)
		if got[input] < highest {
			t.Errorf("group offset %d, acknowledged was %d", got[input], highest)
		}
	}
	check()
	b.stop() // this time, shut down cleanly
	b = startEmbedded(ctx, t, dir, b.addr)
	check()
}

// A producer resends a batch whose acknowledgement was lost in the crash. The restarted broker must
// deduplicate it.
func TestEmbeddedDeduplicatesAfterKill(t *testing.T) {
	ctx := within(t, 2*time.Minute)
	dir := t.TempDir()
	b := startEmbedded(ctx, t, dir, "127.0.0.1:0")
	const topic = "kept-1"
	kafkatest.CreateTopic(ctx, t, b.addr, topic, 1)
	ask := func(request kmsg.Request) kmsg.Response {
		client, err := kgo.NewClient(kgo.SeedBrokers(b.addr), kgo.MaxVersions(kversion.V3_0_0()))
		noError(t, err)
		defer client.Close()
		response, err := client.SeedBrokers()[0].Request(ctx, request)
		noError(t, err)
		return response
	}
	producer := ask(kmsg.NewPtrInitProducerIDRequest()).(*kmsg.InitProducerIDResponse)
	send := func(sequences ...int32) {
		t.Helper()
		for _, n := range sequences {
			batch := kmsg.RecordBatch{
				PartitionLeaderEpoch: -1, Magic: 2, ProducerID: producer.ProducerID,
				ProducerEpoch: producer.ProducerEpoch, FirstSequence: n,
				FirstTimestamp: time.Now().UnixMilli(), MaxTimestamp: time.Now().UnixMilli(), NumRecords: 1,
				Records: (&kmsg.Record{Length: 6}).AppendTo(nil),
			}
			raw := batch.AppendTo(nil)
			batch.Length, batch.CRC = int32(len(raw)-12), int32(crc32.Checksum(raw[21:], crc32.MakeTable(crc32.Castagnoli)))
			got := ask(&kmsg.ProduceRequest{Acks: -1, Topics: []kmsg.ProduceRequestTopic{{
				Topic: topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: batch.AppendTo(nil)}},
			}}}).(*kmsg.ProduceResponse).Topics[0].Partitions[0]
			if got.ErrorCode != 0 || got.BaseOffset != int64(n) {
				t.Fatalf("batch %d: offset %d, error %d", n, got.BaseOffset, got.ErrorCode)
			}
		}
	}
	send(0, 1, 2, 3, 4, 5, 6)
	b.kill()
	b = startEmbedded(ctx, t, dir, b.addr)
	send(2, 6, 7, 3)
	b.stop() // the state saved here is stale after the next kill
	b = startEmbedded(ctx, t, dir, b.addr)
	send(8, 9)
	b.kill()
	b = startEmbedded(ctx, t, dir, b.addr)
	send(9, 10)
}

// A partition whose records have all been deleted continues at its end offset.
func TestEmbeddedKeepsOffsetsOfEmptyPartition(t *testing.T) {
	ctx := within(t, 2*time.Minute)
	dir := t.TempDir()
	b := startEmbedded(ctx, t, dir, "127.0.0.1:0")
	kafkatest.CreateTopic(ctx, t, b.addr, "kept", 1)
	tp := logrecord.TopicPartition{Topic: "kept"}
	for want, end := range []func(*embedded){(*embedded).kill, (*embedded).stop, (*embedded).kill, (*embedded).stop} {
		cfg := kafka.Config{Bootstrap: b.addr}
		producer, err := kafka.NewProducer(cfg)
		noError(t, err)
		offsets, err := producer.Deliver(ctx, []logrecord.Record{{Topic: tp.Topic, Value: []byte("v")}}).Wait(ctx)
		producer.Close()
		if err != nil || offsets[tp] != int64(want) {
			t.Fatalf("the record has offset %d, want %d (%v)", offsets[tp], want, err)
		}
		admin, err := kafka.NewAdmin(cfg)
		noError(t, err)
		noError(t, admin.DeleteRecordsBefore(ctx, map[logrecord.TopicPartition]int64{tp: offsets[tp] + 1}))
		admin.Close()
		for range 2 { // the second time, the partition is already empty at startup
			end(b)
			b = startEmbedded(ctx, t, dir, b.addr)
		}
	}
}

// A crash can leave a batch without its index entry. The batch was not acknowledged, and is dropped.
func TestEmbeddedDropsBatchWithoutIndexEntry(t *testing.T) {
	ctx := within(t, 2*time.Minute)
	dir := t.TempDir()
	b := startEmbedded(ctx, t, dir, "127.0.0.1:0")
	kafkatest.CreateTopic(ctx, t, b.addr, "kept", 1)
	producer, err := kafka.NewProducer(kafka.Config{Bootstrap: b.addr})
	noError(t, err)
	noError(t, producer.Send(ctx, "kept", 0, nil, []byte("whole")))
	noError(t, producer.Send(ctx, "kept", 0, nil, []byte("torn")))
	producer.Close()
	b.kill()
	noError(t, os.Truncate(filepath.Join(dir, "partitions", "kept-0", "0.idx"), 20)) // an entry has 15 bytes
	b = startEmbedded(ctx, t, dir, b.addr)
	if got := kafkatest.ReadAll(ctx, t, b.addr, "kept"); len(got) != 1 || got[0] != "whole" {
		t.Errorf("the partition has %q, want only the first record", got)
	}
}

type listener struct{ assigned int }

func (l *listener) Assigned(tps []logrecord.TopicPartition)  { l.assigned = len(tps) }
func (l *listener) Revoked([]logrecord.TopicPartition, bool) { l.assigned = 0 }

func TestEmbeddedReportsPortOrDirectoryInUse(t *testing.T) {
	dir := t.TempDir()
	b, err := devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{DataDir: dir})
	noError(t, err)
	defer b.Close()
	if _, err := devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{Addr: b.Bootstrap()}); err == nil ||
		!strings.Contains(err.Error(), "in use by another process") {
		t.Errorf("port: %v", err)
	}
	if _, err := devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{DataDir: dir}); err == nil ||
		!strings.Contains(err.Error(), "in use by another broker") {
		t.Errorf("directory: %v", err)
	}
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
