package logic_test

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// refused checks the code and contents of an error.
func refused(t *testing.T, err error, code errcode.Code, field string, words ...string) {
	t.Helper()
	if code == 0 {
		if err != nil {
			t.Errorf("refused: %v", err)
		}
		return
	}
	if err == nil {
		t.Errorf("not refused, want %v", code)
		return
	}
	e := txn.AsError(err)
	if e.Code != code || e.Details[errdetail.Field] != field {
		t.Errorf("%v with field %q, want %v with %q: %v", e.Code, e.Details[errdetail.Field], code, field, err)
	}
	for _, w := range words {
		if !strings.Contains(e.Message, w) {
			t.Errorf("the message lacks %q: %v", w, err)
		}
	}
}

func TestPlayer(t *testing.T) {
	for _, c := range []struct {
		username string
		code     errcode.Code
	}{
		{"brock01", 0},
		{strings.Repeat("x", logic.MaxNameBytes), 0},
		{strings.Repeat("x", logic.MaxNameBytes+1), errcode.InvalidArgument},
		{strings.Repeat("ü", logic.MaxNameBytes/2+1), errcode.InvalidArgument},
		{"", errcode.InvalidArgument},
		{" \t\u2003", errcode.InvalidArgument},
	} {
		p := &rpgv1.Player{Id: "p", Username: c.username}
		refused(t, logic.Player{}.ValidateCreate(concern.Context{}, p), c.code, "username")
		refused(t, logic.Player{}.ValidateUpdate(concern.Context{}, &rpgv1.Player{Id: "p", Username: "before"}, p), c.code, "username")
	}
}

func TestCapacityFollowsLimits(t *testing.T) {
	unpublished := concerntest.Of(rpgv1.NewPlayer(logic.Player{}))
	limits := func(most map[string]int32) concerntest.Concern {
		var all []proto.Message
		for id, n := range most {
			all = append(all, &rpgv1.Limits{Id: id, MaxCharactersPerPlayer: n})
		}
		return unpublished.WithConfig(rpgv1.NewLimitsConfig(nil), all...)
	}
	for name, c := range map[string]struct {
		limits concerntest.Concern
		id     string // limits_id of the player
		most   int32
	}{
		"never published":  {unpublished, "gold", logic.DefaultMaxCharacters},
		"none":             {limits(nil), "gold", logic.DefaultMaxCharacters},
		"its own":          {limits(map[string]int32{"gold": 3, logic.DefaultLimits: 2}), "gold", 3},
		"default":          {limits(map[string]int32{"gold": 3, logic.DefaultLimits: 2}), "", 2},
		"unknown":          {limits(map[string]int32{"gold": 3, logic.DefaultLimits: 2}), "silver", 2},
		"no default":       {limits(map[string]int32{"gold": 3}), "", logic.DefaultMaxCharacters},
		"more than others": {limits(map[string]int32{"gold": 30}), "gold", 30},
	} {
		t.Run(name, func(t *testing.T) {
			given := c.limits.Given(&rpgv1.Player{Id: "p", Username: "brock01", LimitsId: c.id})
			out := concerntest.Run(t, given, rpgv1.PlayerReadCapacity("p", &emptypb.Empty{}))
			if out.Err != nil || out.Result.GetMaxCharacters() != c.most {
				t.Errorf("got %v, %v; want %d", out.Result, out.Err, c.most)
			}
		})
	}
}

func TestLimits(t *testing.T) {
	for n, ok := range map[int32]bool{-1: false, 0: false, 1: true, logic.MostCharacters: true, logic.MostCharacters + 1: false} {
		if err := logic.ValidateLimits(&rpgv1.Limits{Id: "l", MaxCharactersPerPlayer: n}); (err == nil) != ok {
			t.Errorf("%d: %v", n, err)
		}
	}
}
