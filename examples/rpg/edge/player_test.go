package edge_test

import (
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func wantRefusal(t *testing.T, err error, words string) {
	t.Helper()
	if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), words) {
		t.Errorf("got %v, want FAILED_PRECONDITION with %q", err, words)
	}
}

func TestPlayerShowsCharacters(t *testing.T) {
	r := tavern(t)
	p := &rpgv1.Player{Id: "bert", Username: "bert01", Active: true, LimitsId: "l", Owner: "o"}
	r.Put(p, &rpgv1.Character{Id: "c1", PlayerId: "bert", Fullname: "One", Active: true},
		&rpgv1.Character{Id: "c0", PlayerId: "bert", Fullname: "Zero"})
	got, err := txn.Do(t.Context(), r, rpgv1.RpgServiceReadPlayer(&rpgv1.ReadPlayerRequest{Id: "bert"}))
	want := &rpgv1.PlayerView{
		Id: "bert", Username: "bert01", Active: true, LimitsId: "l", Owner: "o", Characters: []*rpgv1.CharacterSummary{
			{Id: "c0", Fullname: "Zero"}, {Id: "c1", Fullname: "One", Active: true},
		},
	}
	if err != nil || !proto.Equal(got, want) {
		t.Errorf("shows %v, %v; want %v", got, err, want)
	}
	shown, fields := got.ProtoReflect().Descriptor().Fields(), p.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		if shown.ByName(fields.Get(i).Name()) == nil {
			t.Errorf("field %s of a player is not shown", fields.Get(i).Name())
		}
	}
}

func TestPlayerWithCharactersKeepsOwnerAndCannotBeDeleted(t *testing.T) {
	r := tavern(t)
	r.Put(&rpgv1.Player{Id: "bert", Username: "bert01"})
	e := serve(t, r)
	for _, conn := range []grpc.ClientConnInterface{e.GRPC(), e.WebSocket()} { // protobuf's JSON cannot express the mask "*"
		game := rpgv1.NewRpgServiceClient(conn)
		update := func(id, owner, path string) error {
			_, err := game.UpdatePlayer(t.Context(), &rpgv1.UpdatePlayerRequest{
				Player: &rpgv1.Player{Id: id, Username: id + "01", Owner: owner}, UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{path}},
			})
			return err
		}
		for _, path := range []string{"owner", txn.AllFields} {
			wantRefusal(t, update("anna", "eve", path), `player "anna" has 2 character(s)`)
			if err := update("anna", "", path); err != nil {
				t.Errorf("the same owner: %v", err)
			}
			if err := update("bert", "owner for "+path, path); err != nil {
				t.Errorf("a player without characters: %v", err)
			}
		}
		_, err := game.DeletePlayer(t.Context(), &rpgv1.DeletePlayerRequest{Id: "anna"})
		wantRefusal(t, err, `"anna" cannot be deleted while any character refers to it`)
	}
}

func TestLimitHoldsForNewAndMovedCharacters(t *testing.T) {
	r := tavern(t)
	r.Put(&rpgv1.Player{Id: "bert", Username: "bert01"}, &rpgv1.Character{Id: "carl", PlayerId: "bert", Fullname: "Carl"})
	r.Configure(rpgv1.NewLimitsConfig(logic.ValidateLimits), &rpgv1.Limits{Id: logic.DefaultLimits, MaxCharactersPerPlayer: 2})
	e := serve(t, r)
	for _, conn := range []grpc.ClientConnInterface{e.GRPC(), e.WebSocket()} { // protobuf's JSON cannot express the mask "*"
		game := rpgv1.NewRpgServiceClient(conn)
		move := func(id, player, path string) error {
			_, err := game.UpdateCharacter(t.Context(), &rpgv1.UpdateCharacterRequest{
				Character:  &rpgv1.Character{Id: id, PlayerId: player, Fullname: id},
				UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{path}},
			})
			return err
		}
		_, err := game.CreateCharacter(t.Context(),
			&rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{PlayerId: "anna", Fullname: "New"}})
		wantRefusal(t, err, "max_characters_per_player is 2")
		for _, path := range []string{"player_id", txn.AllFields} {
			wantRefusal(t, move("carl", "anna", path), "max_characters_per_player is 2")
			for _, c := range [][2]string{{"brock", "anna"}, {"brock", "bert"}, {"brock", "anna"}} { // it does not count twice
				if err := move(c[0], c[1], path); err != nil {
					t.Errorf("%s to %s: %v", c[0], c[1], err)
				}
			}
		}
	}
}
