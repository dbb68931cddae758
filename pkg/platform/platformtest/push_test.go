package platformtest_test

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

func TestSubscriptionSeesWritesWhileDatabaseIsDown(t *testing.T) {
	p := platformtest.Start(t, platformtest.Config{Application: application(), Processors: 1})
	ctx := within(t)
	_, err := txn.Do(ctx, p, account.AccountCreate(&account.Account{Id: "a"}))
	must(t, err)
	p.StopStorage()
	defer p.StartStorage()
	credit := func() {
		t.Helper()
		_, err := txn.Do(ctx, p, account.AccountCredit("a", amount(1)))
		must(t, err)
	}
	credit()
	events, err := edgev1.NewPushServiceClient(p.Conn()).Subscribe(ctx, &edgev1.SubscribeRequest{Concern: "account", Key: "a"})
	must(t, err)
	for i, kind := range []edgev1.InstanceEvent_Kind{edgev1.InstanceEvent_CURRENT, edgev1.InstanceEvent_CHANGED} {
		e, err := events.Recv()
		for e.GetKind() == edgev1.InstanceEvent_HEARTBEAT {
			e, err = events.Recv()
		}
		must(t, err)
		got := &account.Account{}
		must(t, e.GetInstance().UnmarshalTo(got))
		if e.GetKind() != kind || got.GetBalance() != int64(i+1) {
			t.Fatalf("got %v, want %v with the balance %d", e, kind, i+1)
		}
		credit()
	}
}
