package checker

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/health"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
)

func TestFailedDescriptionsStopNeitherStatusNorUpdate(t *testing.T) {
	t.Parallel()
	cluster, log := registrytest.Cluster(t, 1)
	_, v := registrytest.Update(t, log, registrytest.Small)
	cluster.ControlKey(int16(kmsg.DescribeConfigs), func(kmsg.Request) (kmsg.Response, error, bool) {
		cluster.KeepControl()
		return nil, errors.New("close the connection"), true
	})
	registrytest.Update(t, log, registrytest.Small)
	router := topology.NewRouter(v.GetConfig())
	state, err := registry.Read(t.Context(), log, router.Names())
	if err != nil {
		t.Fatal(err)
	}
	cfg := Config{Log: log, Router: router, Now: time.Now, State: func(context.Context) (*registry.State, error) { return state, nil }}
	status, err := Status(t.Context(), cfg, false)
	if err != nil || !strings.Contains(strings.Join(health.Texts(status.GetProblems()), "\n"), "the topic settings could not be checked") {
		t.Errorf("got the warnings %q and the error %v", health.Texts(status.GetProblems()), err)
	}

	admin, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	cluster.Close()
	col := &collector{facts: &facts{cfg: &cfg, state: state}, admin: admin}
	col.compareTopicIDs(t.Context())
	j := &judge{facts: col.facts}
	j.checkTopicIDs()
	if len(j.problems) != 1 || j.problems[0].GetSeverity() != health.Warning {
		t.Errorf("without brokers, got %v, want one warning", j.problems)
	}
}
