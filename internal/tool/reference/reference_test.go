package reference_test

import (
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	"github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/examples/rpg/sim"
	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/tool/scaffold"
	"github.com/rocketcycle/rocketcycle/pkg/job"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

var update = flag.Bool("update", false, "write the pages of docs/reference")

const root = "../../.."

// rpg rebuilds the rpg example's command tree, because the example's main package cannot be
// imported.
func rpg(t *testing.T) *cobra.Command {
	t.Helper()
	file, err := os.ReadFile(filepath.Join(root, "examples", "rpg", "platform.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	app := node.Application{
		Name: "rpg",
		Concerns: []node.Concern{
			rpgv1.NewPlayer(logic.Player{}),
			rpgv1.NewCharacter(logic.Character{}),
			rpgv1.NewOffer(logic.Offer{}),
		},
		ConfigConcerns: []rkcyimpl.ConfigConcern{rpgv1.NewLimitsConfig(logic.ValidateLimits)},
		Jobs:           []job.Definition{job.New("example", func(txn.Tx, *rpgv1.Character) error { return nil })}, // for the job commands
		Services:       edge.Services(),
		Migrations:     db.Migrations(), PlatformFile: file,
	}
	app.Commands = []*cobra.Command{sim.NewCommand(app.Concerns)}
	return cli.New(app)
}

// upToDate checks that the generated text contains all the given words, and equals the checked-in
// page.
func upToDate(t *testing.T, name, want string, words ...string) {
	t.Helper()
	for _, w := range words {
		if !strings.Contains(want, w) {
			t.Errorf("%s lacks %q", name, w)
		}
	}
	page := filepath.Join(root, "docs", "reference", name)
	if *update {
		if err := os.WriteFile(page, []byte(want), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(page); err != nil || string(got) != want {
		t.Errorf("docs/reference/%s is stale (%v); run go test ./internal/tool/reference -update", name, err)
	}
}

func TestOptions(t *testing.T) {
	upToDate(t, "options.md", Options(rpg(t), scaffold.Tool()), "| `rpg run` |", "| `rkcy` |", "`job start`", "| `batch`, `list` |")
}

func TestJSON(t *testing.T) {
	var folders []string
	for _, name := range []string{"cli", "kafka"} {
		folders = append(folders, filepath.Join(root, "internal", name))
	}
	page, err := JSON(rpg(t), folders...)
	if err != nil {
		t.Fatal(err)
	}
	upToDate(t, "json.md", page,
		"| `platform update` | `rkcy.admin.v1.UpdatePlatformResponse` |",
		"| `watch` | `rkcy.admin.v1.WatchedRecord`, one per line |",
		"| `db migrate` | with --check: list of [TablesStatus](#tablesstatus) |", "| `status` | `rkcy.admin.v1.PlatformStatus`;")
	if _, err := JSON(scaffold.Tool(), folders...); err == nil || !strings.Contains(err.Error(), "db migrate") {
		t.Errorf("got %v, want an error that names the missing command db migrate", err)
	}
	if _, err := JSON(rpg(t), "nowhere"); err == nil {
		t.Error("JSON succeeded without source files")
	}
}

func TestConfiguration(t *testing.T) {
	page, err := Configuration(t.Context(), filepath.Join(root, "proto"))
	if err != nil {
		t.Fatal(err)
	}
	upToDate(t, "configuration.md", page,
		"| `concerns[].partitions` | 1 to 4096 | `1` | ",
		"| `processor.cache_bytes` | 1MiB to 1TiB | `256MiB` | ",
		"| `idempotency_window` | 1h to 365d | `24h` | ",
		"| `concerns[].retention.dead_letter` | 60s to forever | `30d` | ",
		"| `storage.targets[].role` | primary, secondary | `primary` | ")
	for _, line := range strings.Split(page, "\n") {
		if strings.HasPrefix(line, "| `") && strings.HasSuffix(line, "|  |") && !strings.Contains(line, "name`") {
			t.Errorf("a field has no description; give it a comment: %s", line)
		}
	}
}

func TestProto(t *testing.T) {
	page, err := Proto(t.Context(), filepath.Join(root, "proto"))
	if err != nil {
		t.Fatal(err)
	}
	upToDate(t, "proto.md", page, "`(rkcy.v1.concern)`: of a message", "| `key` | bool | Marks the key.",
		"| `accept` | string, repeated |", "of an rpc")
	if _, err := Proto(t.Context(), "nowhere/at/all"); err != nil {
		t.Errorf("a linked-in .proto file must be found without its directory: %v", err)
	}
}
