package logic

import (
	"fmt"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
)

// MostCharacters caps the configurable limit on characters per player, because reading a player
// reads each of its characters.
const MostCharacters = 1000

// ValidateLimits rejects limits below 1 or above MostCharacters.
func ValidateLimits(in *rpgv1.Limits) error {
	if n := in.GetMaxCharactersPerPlayer(); n < 1 || n > MostCharacters {
		return fmt.Errorf("max_characters_per_player is %d; it must be between 1 and %d", n, MostCharacters)
	}
	return nil
}
