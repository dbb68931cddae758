package logic_test

import (
	"testing"

	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// These tests run commands as a processor does, including built-in commands, validation, unique
// values and config Concerns.

var (
	players    = concerntest.Of(rpgv1.NewPlayer(logic.Player{}))
	characters = concerntest.Of(rpgv1.NewCharacter(logic.Character{}))
	limits     = rpgv1.NewLimitsConfig(logic.ValidateLimits)
)

func brock(gold int64, carries ...string) *rpgv1.Character {
	return &rpgv1.Character{
		Id: "brock", PlayerId: "anna", Fullname: "Brock", Currency: &rpgv1.Currency{Gold: gold}, Items: items(carries...),
	}
}

func TestCharacterCommands(t *testing.T) {
	given := characters.Given(brock(10, "sword"))
	concerntest.Run(t, given, rpgv1.CharacterDebitFunds("brock", &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 4}, Items: items("sword")})).
		Becomes(brock(6)).
		Returns(&rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 4}, Items: items("sword")})
	concerntest.Run(t, given, rpgv1.CharacterDebitFunds("brock", &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 11}})).
		Rejected(errcode.FailedPrecondition, "10 gold, not 11").About("currency.gold")
	concerntest.Run(t, given, rpgv1.CharacterFund("brock", &rpgv1.Funds{Items: items("sword")})).
		Rejected(errcode.AlreadyExists, "sword").About("items")
	concerntest.Run(t, given, rpgv1.CharacterUpdate(&rpgv1.Character{Id: "brock"}, "fullname")).
		Rejected(errcode.InvalidArgument).About("fullname")
	concerntest.Run(t, characters, rpgv1.CharacterFund("brock", &rpgv1.Funds{})).
		Rejected(errcode.NotFound)
}

func TestPlayerCommands(t *testing.T) {
	anna := &rpgv1.Player{Id: "anna", Username: "anna01"}
	concerntest.Run(t, players, rpgv1.PlayerCreate(anna)).Becomes(anna).Takes("player_username", "anna01")
	given := players.Given(anna)
	renamed := &rpgv1.Player{Id: "anna", Username: "anna02"}
	concerntest.Run(t, given, rpgv1.PlayerUpdate(renamed, "username")).
		Becomes(renamed).Takes("player_username", "anna02").Releases("player_username", "anna01")
	concerntest.Run(t, given, rpgv1.PlayerDelete("anna")).Gone().Releases("player_username", "anna01")

	// Different spellings of a name collide, but the original spelling is stored.
	loud := &rpgv1.Player{Id: "anna", Username: "  ANNA01 "}
	concerntest.Run(t, players, rpgv1.PlayerCreate(loud)).Becomes(loud).Takes("player_username", "anna01")

	one := given.WithConfig(limits, &rpgv1.Limits{Id: logic.DefaultLimits, MaxCharactersPerPlayer: 1})
	concerntest.Run(t, one, rpgv1.PlayerReadCapacity("anna", &emptypb.Empty{})).Returns(&rpgv1.Capacity{MaxCharacters: 1})
}
