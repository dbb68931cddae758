package upgrade

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/test/internal/release"
)

// Today's rpg opens the data directory in which a release's embedded broker and PostgreSQL have stored a player.
func TestEmbeddedData(t *testing.T) {
	eachRelease(t, func(t *testing.T, r release.Release) {
		if r == release.Latest() {
			t.Skip("TestClient opens the data directory of this release")
		}
		released, today := r.Program(t, "examples/rpg"), childproc.Build(t, "examples/rpg")
		args := embeddedArgs(t)
		old, url := serve(t, exec.Command(released, args...))
		var player struct{ ID string }
		check(t, callRPG(t, url, "CreatePlayer", object{"player": object{"username": "ann"}}).decode(&player))
		create := func(name string) {
			character := object{"player_id": player.ID, "fullname": name}
			check(t, callRPG(t, url, "CreateCharacter", object{"character": character}).decode(&object{}))
		}
		create("Brock")
		old.stop()

		serve(t, exec.Command(today, args...))
		create("Thora")
		view := callRPG(t, url, "ReadPlayer", object{"id": player.ID})
		if !strings.Contains(view.body, "Brock") || !strings.Contains(view.body, "Thora") {
			t.Errorf("the player is %v, want the characters Brock and Thora", view)
		}
	})
}

// embeddedArgs returns the arguments with which one program after another gets the same data directory and address.
func embeddedArgs(t *testing.T) []string {
	t.Helper()
	dir := t.TempDir()
	check(t, os.Chmod(filepath.Dir(dir), 0o711)) // for the unprivileged user of PostgreSQL
	return []string{
		"run", "--embedded", "--data-dir", filepath.Join(dir, "data"),
		"--set", fmt.Sprint("edge.http=127.0.0.1:", childproc.ReservePort(t)),
	}
}

// callRPG calls a method of the rpg as Ann.
func callRPG(t *testing.T, url, method string, body object) response {
	t.Helper()
	var signIn struct{ Token string }
	check(t, postJSON(t, url+"/dev/token", object{"user": "ann"}).decode(&signIn))
	return postJSON(t, url+"/rpg.v1.RpgService/"+method, body, http.Header{"Authorization": {"Bearer " + signIn.Token}})
}
