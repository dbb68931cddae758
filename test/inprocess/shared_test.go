package inprocess

import (
	"testing"

	"google.golang.org/protobuf/types/known/fieldmaskpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
)

// These tests inject no faults and change no configuration, so they take turns on one platform. Each finds the
// characters of scene.cast with 100 gold, and must leave no transaction pending.
func TestSharedPlatform(t *testing.T) {
	t.Parallel()
	w := newScene(t)
	p := w.start(node.AllRoles())
	w.cast(p)
	for _, c := range []struct {
		name string
		run  func(*testing.T, *scene, *peer)
	}{
		{"ListInstances", testListInstances}, // first, because it checks the version of c1
		{"UnknownQueryParameters", testUnknownQueryParameters},
		{"ExplainShowsValuesAndChangesNothing", testExplainShowsValuesAndChangesNothing},
		{"IDs", testIDs},
		{"CommandLine", testCommandLine},
		{"CancelRacesCommit", testCancelRacesCommit},
	} {
		t.Run(c.name, func(t *testing.T) {
			parent := w.t
			w.t = t
			defer func() { w.t = parent }()
			w.resetGold(p)
			c.run(t, w, p)
		})
	}
}

// resetGold gives the characters of cast 100 gold again. It does not write to one that has that much.
func (w *scene) resetGold(p *peer) {
	w.t.Helper()
	for _, id := range []string{"c1", "c2"} {
		c, err := p.ReadCharacter(w.t.Context(), &rpgv1.ReadCharacterRequest{Id: id})
		if err == nil && c.GetCurrency().GetGold() != 100 {
			_, err = p.UpdateCharacter(w.t.Context(), &rpgv1.UpdateCharacterRequest{
				Character:  &rpgv1.Character{Id: id, Currency: &rpgv1.Currency{Gold: 100}},
				UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"currency"}},
			})
		}
		if err != nil {
			w.t.Fatal(err)
		}
	}
}
