package edge

import (
	"context"
	"slices"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// CreateCharacter implements rpgv1.RpgServiceServer.
func (s *service) CreateCharacter(ctx context.Context, in *rpgv1.CreateCharacterRequest) (*rpgv1.Character, error) {
	character := in.GetCharacter()
	if character == nil {
		character = &rpgv1.Character{}
	}
	b := txn.New()
	if character.GetId() == "" {
		character.Id = b.NewKey()
	}
	if err := need("player_id", character.GetPlayerId()); err != nil {
		return nil, err
	}
	player := addCharacter(b, character)
	created := txn.Add(b, rpgv1.CharacterCreate(character))
	// The player is visited first and stays locked until the transaction ends, so no other
	// transaction can delete it or add a character to it in the meantime.
	txn.After(b, created, player)
	txn.About(b, created)
	return s.withPlayer(ctx, b, character, created)
}

// addCharacter adds a Player.AddCharacter step to b. The step fails if the player of c does not exist or may
// not have another character.
func addCharacter(b *txn.Builder, c *rpgv1.Character) *txn.Handle[*rpgv1.Player] {
	return txn.Add(b, rpgv1.PlayerAddCharacter(c.GetPlayerId(), &rpgv1.CharacterRef{Id: c.GetId()}))
}

// withPlayer runs the transaction in b, which visits both the character c and its player, and returns the
// result of step. If the player does not exist, it returns FailedPrecondition instead of NotFound, which
// would suggest that the character is missing.
func (s *service) withPlayer(
	ctx context.Context, b *txn.Builder, c *rpgv1.Character, step *txn.Handle[*rpgv1.Character],
) (*rpgv1.Character, error) {
	result, err := s.runner.Run(ctx, b)
	if err != nil {
		e := txn.AsError(err)
		if e.Code == errcode.NotFound && e.Details[errdetail.Concern] == rpgv1.PlayerConcern {
			return nil, txn.Errorf(errcode.FailedPrecondition, "player %q does not exist", c.GetPlayerId()).With(errdetail.Field, "player_id")
		}
		return nil, err
	}
	return step.Result(result)
}

// ReadCharacter implements rpgv1.RpgServiceServer.
func (s *service) ReadCharacter(ctx context.Context, in *rpgv1.ReadCharacterRequest) (*rpgv1.Character, error) {
	if err := need("id", in.GetId()); err != nil {
		return nil, err
	}
	return one(ctx, s, rpgv1.CharacterRead(in.GetId()))
}

// UpdateCharacter implements rpgv1.RpgServiceServer.
func (s *service) UpdateCharacter(ctx context.Context, in *rpgv1.UpdateCharacterRequest) (*rpgv1.Character, error) {
	if err := need("character.id", in.GetCharacter().GetId()); err != nil {
		return nil, err
	}
	changed, err := paths(in.GetCharacter(), in.GetUpdateMask())
	if err != nil {
		return nil, err
	}
	if !slices.Contains(changed, "player_id") {
		return one(ctx, s, rpgv1.CharacterUpdate(in.GetCharacter(), changed...))
	}
	if err := need("player_id", in.GetCharacter().GetPlayerId()); err != nil {
		return nil, err
	}
	b := txn.New()
	player := addCharacter(b, in.GetCharacter())
	updated := txn.Add(b, rpgv1.CharacterUpdate(in.GetCharacter(), changed...))
	txn.After(b, updated, player)
	txn.About(b, updated)
	return s.withPlayer(ctx, b, in.GetCharacter(), updated)
}

// DeleteCharacter implements rpgv1.RpgServiceServer.
func (s *service) DeleteCharacter(ctx context.Context, in *rpgv1.DeleteCharacterRequest) (*rpgv1.Character, error) {
	if err := need("id", in.GetId()); err != nil {
		return nil, err
	}
	return one(ctx, s, rpgv1.CharacterDelete(in.GetId()))
}

// FundCharacter implements rpgv1.RpgServiceServer.
func (s *service) FundCharacter(ctx context.Context, in *rpgv1.FundCharacterRequest) (*rpgv1.Character, error) {
	if err := need("id", in.GetId()); err != nil {
		return nil, err
	}
	return one(ctx, s, rpgv1.CharacterFund(in.GetId(), &rpgv1.Funds{Currency: in.GetCurrency(), Items: in.GetItems()}))
}
