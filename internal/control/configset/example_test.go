package configset_test

import (
	"fmt"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/configset"
)

func ExampleParse() {
	limits := configset.Definition(rpgv1.NewLimitsConfig(nil))
	instances, err := configset.Parse(limits, []byte("- {id: default, max_characters_per_player: 10}\n"), "limits.yaml")
	for _, m := range instances {
		fmt.Println(limits.KeyOf(m), configset.JSON(m), err)
	}
	_, err = configset.Parse(limits, []byte("- {id: default, max_characters: 10}\n"), "limits.yaml")
	fmt.Println(err != nil)
	// Output:
	// default {"id":"default","max_characters_per_player":10} <nil>
	// true
}
