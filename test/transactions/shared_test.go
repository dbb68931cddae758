package transactions

import (
	"testing"

	"google.golang.org/protobuf/types/known/fieldmaskpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// These tests inject no faults and change no configuration, so they take turns on one platform. Each finds the
// characters c1 and c2 with 100 gold, and must leave no transaction pending.
func TestSharedPlatform(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	for _, c := range []struct {
		name string
		run  func(*testing.T, *rpgtest.SagaPlatform, *rpgtest.Node)
	}{
		{"ListInstances", testListInstances}, // first, because it checks the version of c1
		{"UnknownQueryParameters", testUnknownQueryParameters},
		{"ExplainShowsValuesAndChangesNothing", testExplainShowsValuesAndChangesNothing},
		{"IDs", testIDs},
		{"CommandLine", testCommandLine},
		{"CancelRacesCommit", testCancelRacesCommit},
	} {
		t.Run(c.name, func(t *testing.T) {
			parent := w.T
			w.T = t
			defer func() { w.T = parent }()
			resetGold(w, p)
			c.run(t, w, p)
		})
	}
}

// resetGold gives c1 and c2 100 gold again. It does not write to one that has that much.
func resetGold(w *rpgtest.SagaPlatform, p *rpgtest.Node) {
	w.T.Helper()
	for _, id := range []string{"c1", "c2"} {
		c, err := p.ReadCharacter(w.T.Context(), &rpgv1.ReadCharacterRequest{Id: id})
		if err == nil && c.GetCurrency().GetGold() != 100 {
			_, err = p.UpdateCharacter(w.T.Context(), &rpgv1.UpdateCharacterRequest{
				Character:  &rpgv1.Character{Id: id, Currency: &rpgv1.Currency{Gold: 100}},
				UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"currency"}},
			})
		}
		if err != nil {
			w.T.Fatal(err)
		}
	}
}
