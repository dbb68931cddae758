package node

import (
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/saga"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

func TestMaxCallsNeedsExternalCommand(t *testing.T) {
	for command, want := range map[string]string{
		"Buy":  "",
		"Bye":  `the Concern stock has no external command "Bye"`,
		"Take": `the Concern stock has no external command "Take"`,
	} {
		file, err := platformfile.Parse([]byte("name: shop\nstorage: {targets: [{name: main}]}\n"+
			"concerns: [{name: stock, external_commands: [{name: "+command+", max_calls: 3}]}]\n"), "platform.yaml")
		if err != nil {
			t.Fatal(err)
		}
		if got := file.MaxCalls("stock")[command]; got != 3 {
			t.Errorf("%s: the limit is %d", command, got)
		}
		stock := saga.NewStock(struct{ saga.StockHandler }{})
		err = Config{Platform: file, Application: Application{Concerns: []rkcyimpl.Concern{stock}}}.checkExternalCommands()
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", command, err, want)
		}
	}
}
