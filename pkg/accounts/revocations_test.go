package accounts_test

import (
	"fmt"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/accounts"
	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// With this routing, an edge without Kafka runs no transactions, as after some takeovers with the default one. It still
// serves direct reads and lists.
func TestEdgeWithoutKafkaLearnsOfLogouts(t *testing.T) {
	f := start(t, accounts.Config{}, func(app *platform.Application) { app.PlatformFile = []byte("name: app\nrouting: log\n") })
	login, edge := f.signUp(t, "ann"), f.StartEdge()
	defer edge.Stop()
	cutOff := f
	cutOff.url = "http://" + f.at(edge).whoAmI(t, login.Access).want(t, ok).header.Get("Edge-Address")
	edge.Kill() // this holds its connections to the broker, and closes only the proxy in front of its HTTP server
	f.post(t, "/auth/logout", login.with(nil)).want(t, ok)
	testkit.Until(t, "the access token is refused", func() bool { return cutOff.whoAmI(t, login.Access).code != ok })
	cutOff.whoAmI(t, login.Access).want(t, unauthorized, "the login has ended")
}

func TestEdgeStartsAfterManyLogouts(t *testing.T) {
	if testing.Short() {
		t.Skip("stores 32,000 revocations; left out with -short")
	}
	f := start(t, accounts.Config{})
	valid, ended := f.signUp(t, "valid"), f.signUp(t, "ended")
	f.post(t, "/auth/logout", ended.with(nil)).want(t, ok)
	oldest := f.Committed(pb.RevocationPageConcern)["latest"].(*pb.RevocationPage)
	expires := timestamppb.New(f.clock.Now().Add(time.Hour))
	var writes errgroup.Group
	writes.SetLimit(50)
	for n := range 1001 {
		page := &pb.RevocationPage{Id: fmt.Sprint(n), Previous: fmt.Sprint(n - 1), PreviousExpires: expires}
		for i := range 32 {
			page.Entries = append(page.Entries, &pb.Revocation{Login: fmt.Sprint(n, "-", i), Expires: expires})
		}
		switch n {
		case 0:
			page = &pb.RevocationPage{Id: "0", Entries: oldest.GetEntries()}
		case 1000:
			page.Id = "latest"
		}
		writes.Go(func() error {
			_, err := txn.Do(t.Context(), f, pb.RevocationPageUpsert(page, txn.AllFields))
			return err
		})
	}
	if err := writes.Wait(); err != nil {
		t.Fatal(err)
	}
	f.Stored(pb.RevocationPageConcern) // waits for the database
	began := time.Now()
	late := f.StartEdge()
	t.Logf("the edge is ready after %v", time.Since(began))
	f.at(late).whoAmI(t, valid.Access).want(t, ok)
	f.at(late).whoAmI(t, ended.Access).want(t, unauthorized, "the login has ended")
}
