package admin

import (
	"errors"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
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
	s := New(Config{Log: log, Router: topology.NewRouter(v.GetConfig())})
	status, err := s.GetStatus(t.Context(), &adminv1.GetStatusRequest{})
	if err != nil || !strings.Contains(strings.Join(status.GetWarnings(), "\n"), "the topic settings could not be checked") {
		t.Errorf("got the warnings %q and the error %v", status.GetWarnings(), err)
	}

	l, err := s.newStatusCollector(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer l.close()
	cluster.Close()
	if problems, warnings := l.checkTopicIDs(t.Context(), v); len(problems) != 0 || len(warnings) != 1 {
		t.Errorf("without brokers, got the problems %q and the warnings %q", problems, warnings)
	}
}
