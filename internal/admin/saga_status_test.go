package admin

import (
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestStatusReportsRefundThatKeepsFailing(t *testing.T) {
	s, now := New(Config{}), time.Now()
	s.Router = topology.NewRouter(&rkcyv1.PlatformConfig{Name: "shop"})
	calling := func(age time.Duration, reason string) *adminv1.WaitingTransaction {
		return &adminv1.WaitingTransaction{State: txnlog.StateCalling, CallingSinceMs: now.Add(-age).UnixMilli(), Reason: reason}
	}
	payment, refund := calling(time.Hour, ""), calling(time.Minute, "declined")
	got := s.sagaProblems([]*adminv1.WaitingTransaction{payment, refund, calling(time.Hour, "declined")}, now)
	if len(got) != 1 || !strings.Contains(got[0], "the compensation of 1 saga has been calling") {
		t.Errorf("the problems are %q", got)
	}
}
