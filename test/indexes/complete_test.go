package indexes

import (
	"context"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// A platform file need not list Concerns or their indexes.
func TestCompleteAddsIndexConcerns(t *testing.T) {
	app := rpgtest.Application()
	file := platformfile.Config{File: &platformv1.File{Name: new("game"), Concerns: []*platformv1.Concern{
		{Name: new("player"), Partitions: new(int32(3)), Retention: &platformv1.Retention{DeadLetter: new("forever")}},
		{Name: new("character")},
	}}}
	got := app.Complete(file).Concerns
	if len(got) != 4 || got[2].GetName() != "player_username" || got[2].GetPartitions() != 3 ||
		got[2].GetRetention().GetDeadLetter() != "forever" {
		t.Errorf("completed to %+v", got)
	}
	if len(file.Concerns) != 2 {
		t.Error("the file itself was changed")
	}
	if again := app.Complete(app.Complete(file)).Concerns; len(again) != 4 {
		t.Errorf("completed twice to %+v", again)
	}
	// An explicit entry in the file takes precedence. Complete does not check that the file matches
	// the application.
	file.Concerns = append(file.Concerns, &platformv1.Concern{Name: new("player_username"), Partitions: new(int32(7))})
	if got := app.Complete(file).Concerns; len(got) != 4 || got[2].GetPartitions() != 7 {
		t.Errorf("completed to %+v", got)
	}
	if got := app.Complete(platformfile.Config{
		File: &platformv1.File{Concerns: []*platformv1.Concern{{Name: new("character")}}},
	}).Concerns; len(got) != 4 || got[1].GetName() != "player" || got[1].GetPartitions() != 1 {
		t.Errorf("completed to %+v", got)
	}
	if err := app.Complete(file).Validate(); err != nil {
		t.Error(err)
	}
}

// Validate rejects a relation to an unknown Concern.
func TestValidateRelations(t *testing.T) {
	player := rpgv1.NewPlayer(logic.Player{})
	character := rpgv1.NewCharacter(logic.Character{})
	clash := character
	clash.Name, clash.Mapping.Concern = "player_username", "player_username"
	for name, c := range map[string]struct {
		concerns []node.Concern
		want     string
	}{
		"well":         {[]node.Concern{player, character}, ""},
		"no parent":    {[]node.Concern{character}, `Concern "character" refers to "player", which the application does not have`},
		"twice":        {[]node.Concern{player, character, character}, `Concern "character" is listed twice`},
		"name of ours": {[]node.Concern{player, clash}, `Concern "player_username" is listed twice`},
	} {
		err := node.Application{Name: "game", Concerns: c.concerns}.Validate()
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
	do := func(context.Context, *rkcyv1.Change) error { return nil }
	mails := platform.ChangeHandler{Name: "mails", Message: "rpg.v1.Player", Do: do}
	for _, c := range []struct {
		consumers []platform.ChangeHandler
		want      string
	}{
		{[]platform.ChangeHandler{mails, {Name: "mails", Message: "rpg.v1.Character", Do: do}}, ""},
		{[]platform.ChangeHandler{{Name: "Mails.1", Message: "rpg.v1.Player", Do: do}}, `name "Mails.1" is not valid`},
		{[]platform.ChangeHandler{mails, mails}, `change handler "mails" of rpg.v1.Player is listed twice`},
		{[]platform.ChangeHandler{{Name: "mails", Message: "rpg.v1.Item", Do: do}},
			`change handler "mails" handles changes to rpg.v1.Item, which is not the type of any Concern`},
		{[]platform.ChangeHandler{{Name: "mails", Message: "rpg.v1.Player"}}, "a change handler needs a name and a function"},
	} {
		err := node.Application{Name: "game", Concerns: []node.Concern{player, character}, ChangeHandlers: c.consumers}.Validate()
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%v, want %q", err, c.want)
		}
	}
	var names []string
	for _, m := range rpgtest.Application().Mappings() {
		names = append(names, m.Concern+" in "+m.Table)
	}
	if got := strings.Join(names, ", "); got != "player in player, player_username in player_username, "+
		"character in character, character_by_player_id in character_by_player_id" {
		t.Errorf("mappings of %s", got)
	}
}
