package edge

import (
	"slices"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// ReadPlayer returns a player with its characters.
func (Game) ReadPlayer(tx txn.Tx, in *rpgv1.ReadPlayerRequest) (*rpgv1.PlayerView, error) {
	if err := service.Require("id", in.GetId()); err != nil {
		return nil, err
	}
	tx.About(rpgv1.PlayerConcern, in.GetId())
	p, err := rpgv1.Players(tx).AsCaller().Read(in.GetId()).Get()
	if err != nil {
		return nil, err
	}
	ids, err := rpgv1.Characters(tx).ByPlayerId(p.GetId()).Keys().Get()
	if err != nil {
		return nil, err
	}
	reads := make([]txn.Future[*rpgv1.Character], len(ids))
	for i, id := range ids {
		reads[i] = rpgv1.Characters(tx).AsCaller().Read(id)
	}
	characters, err := txn.All(reads)
	if err != nil {
		return nil, err
	}
	view := &rpgv1.PlayerView{
		Id: p.GetId(), Username: p.GetUsername(), Active: p.GetActive(), LimitsId: p.GetLimitsId(), Owner: p.GetOwner(),
	}
	for _, c := range characters {
		view.Characters = append(view.Characters, &rpgv1.CharacterSummary{Id: c.GetId(), Fullname: c.GetFullname(), Active: c.GetActive()})
	}
	return view, nil
}

// UpdatePlayer changes the fields that the mask names. Only staff can change the owner.
func (Game) UpdatePlayer(tx txn.Tx, in *rpgv1.UpdatePlayerRequest) (*rpgv1.Player, error) {
	player := in.GetPlayer()
	if err := service.Require("player.id", player.GetId()); err != nil {
		return nil, err
	}
	changed, err := service.UpdatePaths(player, "id", in.GetUpdateMask())
	if err != nil {
		return nil, err
	}
	tx.About(rpgv1.PlayerConcern, player.GetId())
	if !tx.Caller().EndUser && (slices.Contains(changed, "owner") || slices.Contains(changed, txn.AllFields)) {
		if err := setOwner(tx, player.GetId(), player.GetOwner()); err != nil {
			return nil, err
		}
	}
	return rpgv1.Players(tx).AsCaller().Update(player, changed...).Get()
}

// setOwner gives a player to a user. A player with characters keeps its owner, because each character has a copy of
// that field.
func setOwner(tx txn.Tx, id, owner string) error {
	before, err := rpgv1.Players(tx).Read(id).Get()
	if err != nil || before.GetOwner() == owner {
		return err
	}
	ids, err := rpgv1.Characters(tx).ByPlayerId(id).Keys().Get()
	if err != nil {
		return err
	}
	if len(ids) > 0 {
		return txn.Errorf(errcode.FailedPrecondition, "player %q has %d character(s); delete them first, or give them to another player",
			id, len(ids)).With(errdetail.Field, "owner")
	}
	_, err = rpgv1.Players(tx).SetOwner(id, &rpgv1.Owner{Name: owner}).Get()
	return err
}
