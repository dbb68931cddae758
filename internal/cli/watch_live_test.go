package cli_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/node"
)

// live runs a command until the test ends, and returns its output.
func (s servers) live(t *testing.T, args ...string) *lockedBuffer {
	t.Helper()
	out, notes := &lockedBuffer{}, &lockedBuffer{}
	root := cli.New(clumsyApp())
	root.SetArgs(append(args, "-f", s.file))
	root.SetOut(out)
	root.SetErr(notes)
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- root.ExecuteContext(ctx) }()
	t.Cleanup(func() {
		stop()
		if err := <-done; err != nil {
			t.Errorf("%v: %v", args, err)
		}
	})
	eventually(t, strings.Join(args, " "), func() error {
		if !strings.Contains(notes.String(), "press Ctrl-C to stop") {
			return errors.New("it has not begun")
		}
		return nil
	})
	return out
}

// A live watch continues on the topics of the new generation after a repartitioning, without
// duplicates.
func TestFollowAcrossRepartition(t *testing.T) {
	t.Parallel()
	s := newServers(t)
	s.want(t, 0, nil, "platform", "update")
	s.want(t, 0, nil, "db", "migrate")
	n, _ := s.node(t, node.AllRoles())
	c := player(t, n)
	create := func(i int) {
		t.Helper()
		if _, err := c.CreatePlayer(t.Context(), &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: fmt.Sprintf("pp%d", i), Username: fmt.Sprintf("user%d", i)}}); err != nil {
			t.Fatal(err)
		}
	}
	watched, tailed := s.live(t, "watch"), s.live(t, "txn", "tail")
	shows := func(out *lockedBuffer, words ...string) {
		t.Helper()
		eventually(t, fmt.Sprint(words), func() error {
			for line := range strings.Lines(out.String()) {
				all := true
				for _, w := range words {
					all = all && strings.Contains(line, w)
				}
				if all {
					return nil
				}
			}
			return errors.New(out.String())
		})
	}
	create(1)
	shows(watched, "process", "visit", `"pp1"`)
	shows(tailed, "committed", "pp1")
	s.rewrite(t, "partitions: 2}", "partitions: 5}").want(t, 0, []string{"longest pause"}, "platform", "update")
	create(2)
	shows(watched, "process", "visit", `"pp2"`)
	shows(watched, "storage", "change", `"pp2"`)
	shows(tailed, "committed", "pp2")
	if n := strings.Count(tailed.String(), "on player pp1"); n != 1 {
		t.Errorf("the first is shown %d times:\n%s", n, tailed.String())
	}
}
