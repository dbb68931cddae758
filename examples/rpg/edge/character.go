package edge

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// CreateCharacter creates a character, with a new key unless the request has one.
func (Game) CreateCharacter(tx txn.Tx, in *rpgv1.CreateCharacterRequest) (*rpgv1.Character, error) {
	character := service.WithKey(tx, in.GetCharacter(), "id")
	tx.About(rpgv1.CharacterConcern, character.GetId())
	character, err := addToPlayer(tx, character)
	if err != nil {
		return nil, err
	}
	return rpgv1.Characters(tx).AsCaller().Create(character).Get()
}

// addToPlayer returns a copy of c with the owner of its player. It fails if that player does not exist, belongs to
// another user, or may not have another character. The player and the list of its characters stay locked until the
// transaction ends, so concurrent transactions cannot exceed the limit together.
func addToPlayer(tx txn.Tx, c *rpgv1.Character) (*rpgv1.Character, error) {
	if err := service.Require("player_id", c.GetPlayerId()); err != nil {
		return nil, err
	}
	players := rpgv1.Players(tx).AsCaller()
	player, found, err := players.Find(c.GetPlayerId())
	if err != nil {
		return nil, err
	}
	if !found { // NOT_FOUND would suggest that the character is missing
		return nil, txn.Errorf(errcode.FailedPrecondition, "player %q does not exist", c.GetPlayerId()).With(errdetail.Field, "player_id")
	}
	list := rpgv1.Characters(tx).ByPlayerId(player.GetId()).Keys()
	capacity, err := players.ReadCapacity(player.GetId(), &emptypb.Empty{}).Get()
	if err != nil {
		return nil, err
	}
	ids, err := list.Get()
	if err != nil {
		return nil, err
	}
	if most := int(capacity.GetMaxCharacters()); len(ids) >= most && !slices.Contains(ids, c.GetId()) {
		return nil, txn.Errorf(errcode.FailedPrecondition, "player %q has %d character(s); its limit max_characters_per_player is %d",
			player.GetId(), len(ids), most).With(errdetail.Field, "player_id")
	}
	c = proto.CloneOf(c)
	c.Owner = player.GetOwner()
	return c, nil
}

// UpdateCharacter changes the fields that the mask names. A new player must have room for the character, and its
// owner becomes the character's.
func (Game) UpdateCharacter(tx txn.Tx, in *rpgv1.UpdateCharacterRequest) (*rpgv1.Character, error) {
	character := in.GetCharacter()
	if err := service.Require("character.id", character.GetId()); err != nil {
		return nil, err
	}
	changed, err := service.UpdatePaths(character, "id", in.GetUpdateMask())
	if err != nil {
		return nil, err
	}
	tx.About(rpgv1.CharacterConcern, character.GetId())
	switch {
	case slices.Contains(changed, txn.AllFields):
		character, err = addToPlayer(tx, character)
	case slices.Contains(changed, "player_id"):
		character, err = addToPlayer(tx, character)
		changed = slices.Concat(changed, []string{"owner"})
	case slices.Contains(changed, "owner"):
		err = txn.Errorf(errcode.InvalidArgument, "a character has the owner of its player; change player_id instead").
			With(errdetail.Field, "owner")
	}
	if err != nil {
		return nil, err
	}
	return rpgv1.Characters(tx).AsCaller().Update(character, changed...).Get()
}
