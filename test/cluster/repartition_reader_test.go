package cluster

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/ops/healthcheck"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// characterLag returns the lag of a reader of Concern character, and the problems in the status.
func characterLag(t *testing.T, operators *admin.Service, reader string) (lag int64, problems string) {
	t.Helper()
	s, err := operators.GetStatus(t.Context(), &adminv1.GetStatusRequest{})
	if err != nil {
		t.Fatal(err)
	}
	i := slices.IndexFunc(s.GetStorage(), func(r *adminv1.StorageStatus) bool {
		return r.GetConcern() == "character" && r.GetTarget() == reader
	})
	return s.GetStorage()[i].GetLag(), strings.Join(health.Failures(s.GetProblems()), "\n")
}

// The operator's tools cover the records and the readers that are in a retired topic.
func TestOperatorSeesRetiredTopics(t *testing.T) {
	t.Parallel()
	w, app := rpgtest.NewPlatform(t), rpgtest.Application()
	var mailedLate atomic.Bool
	mail := func(_ context.Context, c platform.Change[*rpgv1.Character]) error {
		if c.Key == "c0" {
			return errors.New("no such address")
		}
		if c.Key == "late" {
			mailedLate.Store(true)
		}
		return nil
	}
	app.ChangeHandlers = []platform.ChangeHandler{platform.OnChange("mails", mail)}
	app.ChangeHandlers[0].All = true
	w.Config = app.Complete(w.Config)
	nodetest.Publish(t, w.Kafka, w.Config)
	n, _ := w.StartApplication(t, app, node.AllRoles())
	rpgtest.NewLoad(t, rpgtest.Client(t, n), 2)
	before := w.Admin(w.PrepareRepartition(t, t.Context(), 2).Current.GetConfig())
	testkit.Until(t, "the database is up to date, so that the new topics get no copies", func() bool {
		lag, _ := characterLag(t, before, "main")
		return lag == 0
	})
	done, err := w.Repartition(t, t.Context(), 3)
	if err != nil {
		t.Fatal(err)
	}
	config := done.Version.GetConfig()
	operators, names := w.Admin(config), topology.NewNames(config)
	retired := names.Of("character", topology.KindStorage, 1)

	restored := admin.New(operators.Config)
	empty := func(context.Context, *rkcyv1.PlatformConfig, bool) (storageapi.Position, []*rkcyv1.Problem, error) {
		return storageapi.Position{Log: topology.LogOf(config)}, nil, nil
	}
	restored.Databases = []admin.Database{{Database: healthcheck.Database{Target: "main", Check: empty}}}
	if lag, _ := characterLag(t, restored, "main"); lag < 2 {
		t.Errorf("a database from before the first character has a lag of %d", lag)
	}

	api := adminv1.NewPlatformServiceClient(nodetest.DialEdge(t, n))
	var first *adminv1.WatchedRecord
	for _, once := range []bool{true, false} {
		records, err := api.WatchRecords(t.Context(), &adminv1.WatchRecordsRequest{
			SinceMs: 1, Once: once, Concern: "character", Key: "c0", Kinds: []string{"storage"},
		})
		for first = nil; err == nil && first.GetTopic() != retired; {
			first, err = records.Recv()
		}
		if err != nil {
			t.Fatalf("a watch with once=%v shows no record of %s: %v", once, retired, err)
		}
	}
	trace, err := operators.TraceTransaction(t.Context(), &adminv1.TraceTransactionRequest{Id: first.GetTxnId()})
	if !trace.GetTruncated() {
		t.Errorf("the trace %v (%v) does not say that it omits records", trace, err)
	}

	var failing []string
	testkit.Until(t, "the status shows the handler's error", func() bool {
		_, problems := characterLag(t, operators, "mails")
		failing = regexp.MustCompile(`"c0" fails, change (\S+): no such address`).FindStringSubmatch(problems)
		return failing != nil
	})
	if _, err := operators.Skip(t.Context(), &adminv1.SkipRequest{ChangeHandler: "mails", Id: failing[1], Reason: "test"}); err != nil {
		t.Fatal(err)
	}
	if _, err := rpgtest.Client(t, n).CreateCharacter(t.Context(), &rpgv1.CreateCharacterRequest{
		Character: &rpgv1.Character{Id: "late", PlayerId: "p0", Fullname: "late"},
	}); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "the handler catches up in the new generation", func() bool {
		lag, problems := characterLag(t, operators, "mails")
		return mailedLate.Load() && lag == 0 && !strings.Contains(problems, "mails")
	})

	pause := &adminv1.PauseRequest{Scope: &adminv1.Scope{Target: "mails"}, Reason: "test"}
	if _, err := operators.Pause(t.Context(), pause); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "the handler stops", func() bool {
		s, err := operators.GetStatus(t.Context(), &adminv1.GetStatusRequest{})
		return err == nil && len(s.GetStorage()[len(s.GetStorage())-1].GetMembers()) == 0
	})
	group, tp := names.HandlerGroup("character", "mails"), logrecord.TopicPartition{Topic: retired, Partition: first.GetPartition()}
	kafkatest.ResetOffset(t, w.Kafka, group, tp, 0)
	_, err = operators.Resume(t.Context(), pause)
	if txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), retired) {
		t.Fatalf("resuming a handler that was rewound across the switch: %v", err)
	}
	c, _ := topology.ConcernOf(config, "character")
	kafkatest.ResetOffset(t, w.Kafka, group, tp, c.GetRetired()[0].GetStorageEnds()[tp.Partition])
	if _, err := operators.Resume(t.Context(), pause); err != nil {
		t.Error(err)
	}

	brokers, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer brokers.Close()
	if err := brokers.DeleteTopics(t.Context(), []string{retired}); err != nil {
		t.Fatal(err)
	}
	if _, problems := characterLag(t, restored, "main"); !strings.Contains(problems, "main needs the retired topic "+retired) {
		t.Errorf("a database that needs a deleted topic has the problems %q", problems)
	}
	if _, problems := characterLag(t, operators, "main"); strings.Contains(problems, retired) {
		t.Errorf("a deleted topic that all readers have finished causes the problems %q", problems)
	}
}
