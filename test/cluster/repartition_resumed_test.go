package cluster

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/repartition"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// A repartition returns, and stops measuring its downtime, only when the processors have resumed
// every partition, including idle ones. It does not wait for partitions that an operator has
// paused.
func TestRepartitionWaitsForProcessorsToResume(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	w.Start(t, node.Roles{Processor: true})
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	// positions returns the number of a Concern's partitions that a processor has resumed, and the
	// total number.
	positions := func(p *rkcyv1.PlatformConfig, name string) (n, of int) {
		t.Helper()
		c, err := topology.ConcernOf(p, name)
		if err != nil {
			t.Fatal(err)
		}
		names := topology.NewNames(p)
		var tps []logrecord.TopicPartition
		for i := range c.GetPartitions() {
			tps = append(tps, logrecord.TopicPartition{Topic: names.ProcessTopic(name), Partition: i})
		}
		at, err := admin.GroupOffsets(t.Context(), names.ProcessGroup(), tps)
		if err != nil {
			t.Fatal(err)
		}
		for _, tp := range tps {
			if at[tp] > 0 {
				n++
			}
		}
		return n, len(tps)
	}
	run := func(partitions int) (*repartition.Result, []string) {
		t.Helper()
		var told []string
		done, err := w.RepartitionWithProgress(t, t.Context(), partitions, func(line string) { told = append(told, line) })
		if err != nil {
			t.Fatal(err)
		}
		return done, told
	}
	done, told := run(5)
	for _, c := range done.Version.GetConfig().GetConcerns() {
		if n, of := positions(done.Version.GetConfig(), c.GetName()); n != of || of != 5 {
			t.Errorf("processors work on %d of %d partitions of %s", n, of, c.GetName())
		}
	}
	if done.Pause <= 0 {
		t.Errorf("the pause is %v: %q", done.Pause, told)
	}
	if _, err := w.Admin(done.Version.GetConfig()).Pause(t.Context(),
		&adminv1.PauseRequest{Scope: &adminv1.Scope{Concern: "character"}, Reason: "test"}); err != nil {
		t.Fatal(err)
	}
	done, told = run(3)
	if n, of := positions(done.Version.GetConfig(), "player"); n != of {
		t.Errorf("processors work on %d of %d partitions of player", n, of)
	}
	if n, _ := positions(done.Version.GetConfig(), "character"); n != 0 {
		t.Errorf("processors work on %d partitions that are paused", n)
	}
	if text := strings.Join(told, "; "); strings.Contains(text, "has not resumed") || done.Pause <= 0 {
		t.Errorf("the repartition waited for paused partitions: %s", text)
	}
}

// A repartition is rejected while a single partition is paused, because that partition number would
// then cover other keys. A pause can be lifted even if its partition no longer exists.
func TestRepartitionPausedPartition(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	v, err := registry.Current(t.Context(), w.Kafka, w.Config.Names())
	if err != nil {
		t.Fatal(err)
	}
	ops := w.Admin(v.GetConfig())
	partition := &adminv1.PauseRequest{Scope: &adminv1.Scope{Concern: "character", Partition: proto.Int32(1)}, Reason: "bad release"}
	target := &adminv1.PauseRequest{Scope: &adminv1.Scope{Target: "main"}, Reason: "bad release"}
	for _, what := range []*adminv1.PauseRequest{partition, target} {
		if _, err := ops.Pause(t.Context(), what); err != nil {
			t.Fatal(err)
		}
	}
	_, err = w.Repartition(t, t.Context(), 1)
	if txn.CodeOf(err) != errcode.FailedPrecondition ||
		!strings.Contains(err.Error(), "partition 1 of Concern character is paused by test") {
		t.Errorf("repartition with a paused partition: %v", err)
	}
	// A pause can outlive its partition or target, for example if a repartition races with the
	// pause. It must still be possible to lift such a pause.
	less := proto.CloneOf(v.GetConfig())
	less.StorageTargets = []string{"other"}
	less.Concerns = slices.DeleteFunc(less.GetConcerns(), func(c *rkcyv1.ConcernConfig) bool { return c.GetName() == "character" })
	former := w.Admin(less)
	if _, err := former.Pause(t.Context(), partition); txn.CodeOf(err) != errcode.InvalidArgument {
		t.Errorf("pausing a partition that does not exist: %v", err)
	}
	for left, what := range []*adminv1.PauseRequest{target, partition} {
		if paused, err := former.Resume(t.Context(), what); err != nil || len(paused.GetPauses()) != 1-left {
			t.Errorf("%v: %v are paused, %v", what.GetScope(), paused, err)
		}
	}
	if _, err := w.Repartition(t, t.Context(), 1); err != nil {
		t.Error(err)
	}
}
