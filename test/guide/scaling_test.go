package guide

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
)

// deployment is one of the platforms in docs/guide/scaling.md.
type deployment struct {
	game
	name, dsn string
}

// deploy runs the commands of a block, which exports a name and a database, and ends with "rpg run". The platform stops
// when t ends.
func deploy(t *testing.T, block Fence, bootstrap string, runFlags ...string) *deployment {
	t.Helper()
	var name, dsn string
	if _, err := fmt.Sscanf(block.Text[0], "export RKCY_NAME=%s RKCY_POSTGRES_DSN=%s", &name, &dsn); err != nil {
		t.Fatalf("%v: %v", block, err)
	}
	d := &deployment{game: game{t: t, dir: t.TempDir()}, name: kafkatest.Name(t, name), dsn: platformtest.Database(t)}
	program := filepath.Join(d.dir, "rpg")
	if err := os.Symlink(childproc.Build(t, "examples/rpg"), program); err != nil {
		t.Fatal(err)
	}
	d.env = append(os.Environ(), "RKCY_KAFKA_BOOTSTRAP="+bootstrap, "RKCY_NAME="+d.name, "RKCY_POSTGRES_DSN="+d.dsn,
		"PATH="+d.dir+string(filepath.ListSeparator)+os.Getenv("PATH"))
	last := len(block.Text) - 1
	for _, command := range block.Text[1:last] {
		d.want(command, 0, "")
	}
	at := serve(t, d.dir, d.env, slices.Concat([]string{program}, strings.Fields(block.Text[last])[1:], runFlags)...)
	d.env = append(d.env, "RPG_EDGE="+at.GRPC)
	return d
}

// want runs a command, and checks its exit code and a part of its output.
func (d *deployment) want(command string, code int, text string) {
	d.t.Helper()
	if out, got := d.shell(command); got != code || !strings.Contains(out, text) {
		d.t.Errorf("%s: exit code %d, want %d and %q:\n%s", command, got, code, text, out)
	}
}

// wantPlayers waits until the database has exactly the given players.
func (d *deployment) wantPlayers(ids string) {
	d.t.Helper()
	testkit.Eventually(d.t, "the players of "+d.name, func() error {
		out, _ := d.shell(`rpg db sql "SELECT '<' || string_agg(id, ' ' ORDER BY id) || '>' FROM player"`)
		if !strings.Contains(out, "<"+ids+">") {
			return fmt.Errorf("got %s, want %s", out, ids)
		}
		return nil
	})
}

// Two platforms on one broker are independent, and a process that mixes up their settings says so.
func TestTwoPlatforms(t *testing.T) {
	const refused = 3 // an exit code
	blocks := Fences(t, "docs/guide/scaling.md")
	if len(blocks) != 2 {
		t.Fatalf("got %d blocks, want one for each platform", len(blocks))
	}
	bootstrap := kafkatest.Broker(t)
	gossip := fmt.Sprint("127.0.0.1:", childproc.ReservePort(t))
	a := deploy(t, blocks[0], bootstrap, "--gossip-listen", gossip)
	a.want("rpg edge create player id=anna username=first", 0, "")
	a.wantPlayers("anna")

	t.Run("BothRun", func(t *testing.T) {
		b := deploy(t, blocks[1], bootstrap)
		b.want("rpg edge read player id=anna", refused, "NOT_FOUND")
		b.want("rpg edge create player id=bert username=first", 0, "")
		b.want("rpg edge create player id=carl username=first", refused, "ALREADY_EXISTS")
		a.want("rpg edge read player id=bert", refused, "NOT_FOUND")

		// With exec, a process that wrongly starts is killed when the command times out.
		const start = "exec rpg run --set edge.http=127.0.0.1:0 --set edge.grpc=127.0.0.1:0"
		b.want(fmt.Sprintf("export RKCY_POSTGRES_DSN='%s'; %s", a.dsn, start), refused, "the database belongs to")
		sameName := fmt.Sprintf("export RKCY_NAME=%s RKCY_POSTGRES_DSN='%s'; ", a.name, platformtest.Database(t))
		b.want(sameName+start+" --update", refused, "is running with another database")
		b.wantPlayers("bert")

		joiner := exec.Command("sh", "-c", start+" --join "+gossip)
		joiner.Dir, joiner.Env = b.dir, b.env
		childproc.Follow(t, joiner).Await("belong to platform " + b.name)
	})

	// The second platform has stopped.
	a.want("rpg edge create player id=dora username=second", 0, "")
	a.wantPlayers("anna dora")
	a.want("rpg db verify", 0, "")
}
