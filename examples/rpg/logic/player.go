package logic

import (
	"strings"

	"google.golang.org/protobuf/types/known/emptypb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// MaxNameBytes is the maximum length of a username or full name, in bytes.
const MaxNameBytes = 100

// DefaultMaxCharacters applies if no Limits are published. DefaultLimits is the id of the Limits
// for players without a limits_id.
const (
	DefaultMaxCharacters = 10
	DefaultLimits        = "default"
)

// Player implements the commands of a player.
type Player struct{}

// ValidateCreate rejects a player without a username.
func (Player) ValidateCreate(_ concern.Context, in *rpgv1.Player) error {
	return checkName("username", in.GetUsername())
}

// ValidateUpdate rejects an empty username, and a new owner. A handler cannot see whether the player has
// characters, so the owner changes only through SetOwner.
func (Player) ValidateUpdate(ctx concern.Context, before, after *rpgv1.Player) error {
	if after.GetOwner() != before.GetOwner() && !ctx.Caller().EndUser { // the visibility rule stops end users
		return txn.Errorf(errcode.FailedPrecondition, "the built-in update cannot change the owner of player %q; call UpdatePlayer",
			before.GetId()).With(errdetail.Field, "owner")
	}
	return checkName("username", after.GetUsername())
}

// SetOwner implements rpgv1.PlayerHandler.
func (Player) SetOwner(_ concern.Context, p *rpgv1.Player, in *rpgv1.Owner) (*rpgv1.Player, error) {
	p.Owner = in.GetName()
	return p, nil
}

// ReadCapacity implements rpgv1.PlayerHandler. It falls back to the default Limits, and then to
// DefaultMaxCharacters.
func (Player) ReadCapacity(ctx concern.Context, p *rpgv1.Player, _ *emptypb.Empty) (*rpgv1.Capacity, error) {
	for _, id := range []string{p.GetLimitsId(), DefaultLimits} {
		if limits, ok := rpgv1.LimitsOf(ctx, id); ok && id != "" {
			return &rpgv1.Capacity{MaxCharacters: limits.GetMaxCharactersPerPlayer()}, nil
		}
	}
	return &rpgv1.Capacity{MaxCharacters: DefaultMaxCharacters}, nil
}

func checkName(field, name string) error {
	switch {
	case strings.TrimSpace(name) == "":
		return txn.Errorf(errcode.InvalidArgument, "%s is missing", field).With(errdetail.Field, field)
	case len(name) > MaxNameBytes:
		return txn.Errorf(errcode.InvalidArgument, "%s has %d bytes; at most %d are allowed", field, len(name), MaxNameBytes).
			With(errdetail.Field, field)
	}
	return nil
}
