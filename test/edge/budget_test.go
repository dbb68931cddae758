package edge

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// wasteful makes the update of a character take 100 ms of the worker, and then fail.
type wasteful struct {
	logic.Character
	runs *atomic.Int64
}

func (w wasteful) ValidateUpdate(concern.Context, *rpgv1.Character, *rpgv1.Character) error {
	w.runs.Add(1)
	time.Sleep(100 * time.Millisecond)
	return txn.Errorf(errcode.FailedPrecondition, "all for nothing")
}

// Each attacker sends a burst of 150 requests, with a budget that holds 20 ms.
func TestBudgets(t *testing.T) {
	t.Parallel()
	w, tokens := rpgtest.NewSagaPlatform(t), devtoken.New()
	w.Config = w.Config.Clone()
	w.Config.Edge.Callers = []*platformv1.CallerLimit{
		{Caller: new("user:*"), BudgetMs: new(int32(1)), Rate: new(int32(1_000_000)), Share: new(int32(100))},
		{Caller: new("user:ann")},
	}
	nodetest.Publish(t, w.Kafka, w.Config)
	var runs atomic.Int64
	app := w.Application(nil)
	app.Concerns[1] = rpgv1.NewCharacter(wasteful{runs: &runs})
	n, _ := nodetest.StartNode(t, node.Config{Roles: node.AllRoles(), Application: app, Platform: w.Config, DevTokens: tokens})
	conn := nodetest.DialEdge(t, n)
	game, reads := rpgv1.NewRpgServiceClient(conn), edgev1.NewReadServiceClient(conn)
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	as := func(p auth.Principal) context.Context {
		token, err := tokens.Token(p)
		must(nil, err)
		return metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer "+token)
	}
	staff := as(auth.Principal{Name: "staff", Role: auth.Admin})
	update := func(ctx context.Context, id string) (any, error) {
		return game.UpdateCharacter(ctx, &rpgv1.UpdateCharacterRequest{
			Character: &rpgv1.Character{Id: id, Active: true}, UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"active"}},
		})
	}
	attacks := map[string]func(ctx context.Context, id string) (any, error){
		"waiting": update,
		"asynchronous": func(ctx context.Context, id string) (any, error) {
			return update(metadata.AppendToOutgoingContext(ctx, "prefer", "respond-async"), id)
		},
		"lists": func(ctx context.Context, _ string) (any, error) {
			return reads.List(ctx, &edgev1.ListRequest{Concern: "character", Filter: strings.Repeat("id=z* OR ", 10) + "id=z"})
		},
		"keys": func(ctx context.Context, id string) (any, error) {
			return reads.Read(ctx, &edgev1.ReadRequest{Concern: "character", Keys: slices.Repeat([]string{id}, 150)})
		},
		"bytes": func(ctx context.Context, _ string) (any, error) {
			return reads.Read(ctx, &edgev1.ReadRequest{Concern: "character", Keys: []string{strings.Repeat("x", 20_000)}})
		},
	}
	for name, attack := range attacks {
		must(game.CreatePlayer(staff, &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: name, Username: name, Owner: name}}))
		must(game.CreateCharacter(staff, &rpgv1.CreateCharacterRequest{
			Character: &rpgv1.Character{Id: name, PlayerId: name, Fullname: name, Owner: name},
		}))
		ctx := as(auth.Principal{Name: name})
		runs.Store(0)
		var burst sync.WaitGroup
		for range 150 {
			burst.Go(func() { _, _ = attack(ctx, name) })
		}
		burst.Wait()
		must(game.ReadCharacter(as(auth.Principal{Name: "ann"}), &rpgv1.ReadCharacterRequest{Id: name}))
		if runs.Load() > 3 {
			t.Errorf("%s: the handler ran %d times", name, runs.Load())
		}
		testkit.Until(t, name+" is told to wait", func() bool {
			_, err := attack(ctx, name)
			wait, _ := outcome.RetryDelay(status.Convert(err))
			info := outcome.Info(status.Convert(err))
			return wait > 0 && info.GetReason() == errreason.CallerLimit && info.GetMetadata()["kind"] == "budget"
		})
		out, err := adminv1.NewClusterServiceClient(conn).ListCallers(staff, &adminv1.ListCallersRequest{})
		if !slices.ContainsFunc(out.GetCallers(), func(u *adminv1.CallerUse) bool {
			return u.GetCaller() == "user:"+name && u.GetRejected() > 0 && u.GetBudgetUsed() > 50
		}) {
			t.Errorf("%s is not listed as limited: %v, %v", name, out, err)
		}
	}
}
