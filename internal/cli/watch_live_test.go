package cli_test

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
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
	testkit.Eventually(t, strings.Join(args, " "), func() error {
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
	s := newServers(t).with(t, "routing: log")
	s.want(t, 0, nil, "platform", "update")
	s.want(t, 0, nil, "db", "migrate")
	n, _ := s.node(t, node.AllRoles())
	c := player(t, n)
	create := func(i int) {
		t.Helper()
		if _, err := c.CreatePlayer(t.Context(), &rpgv1.CreatePlayerRequest{
			Player: &rpgv1.Player{Id: fmt.Sprintf("pp%d", i), Username: fmt.Sprintf("user%d", i)},
		}); err != nil {
			t.Fatal(err)
		}
	}
	watched, tailed := s.live(t, "watch"), s.live(t, "txn", "list", "--follow")
	shows := func(out *lockedBuffer, words ...string) {
		t.Helper()
		testkit.Eventually(t, fmt.Sprint(words), func() error {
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
	shows(watched, "process", "visit", `"user1"`)
	shows(tailed, "committed", "pp1")
	s.rewrite(t, "partitions: 2}", "partitions: 5}").want(t, 0, []string{"longest pause"}, "platform", "update")
	create(2)
	shows(watched, "process", "visit", `"user2"`)
	shows(watched, "storage", "change", `"pp2"`)
	shows(tailed, "committed", "pp2")
	if n := strings.Count(tailed.String(), "on player pp1"); n != 1 {
		t.Errorf("the first is shown %d times:\n%s", n, tailed.String())
	}
}

// A running platform follows a change of its routing. watch names the setting until it is on, and then shows the visit
// to each Concern.
func TestWatchShowsVisitsWithLogRouting(t *testing.T) {
	t.Parallel()
	s := newServers(t)
	s.want(t, 0, nil, "platform", "update")
	s.want(t, 0, nil, "db", "migrate")
	n, _ := s.node(t, node.AllRoles())
	s.want(t, 0, []string{`set "routing: log"`}, "watch", "--since", "1h", "--once")

	s = s.with(t, "routing: log")
	s.want(t, 0, []string{"routing: log instead of direct"}, "platform", "update")
	if _, err := player(t, n).CreatePlayer(t.Context(),
		&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "p1", Username: "anna"}}); err != nil {
		t.Fatal(err)
	}
	moves := regexp.MustCompile(`(?s)process +player\[\d\]@\d+ +visit .*process +player_username\[\d\]@\d+ +visit `)
	bookkeeping := regexp.MustCompile(`@\d+ +(commit|checkpoint) `)
	shown := s.want(t, 0, nil, "watch", "--since", "1h", "--once")
	if !moves.MatchString(shown.out) || bookkeeping.MatchString(shown.out) || strings.Contains(shown.err, "routing") {
		t.Errorf("want both visits, no bookkeeping and no note:\n%s%s", shown.err, shown.out)
	}
	s.want(t, 0, []string{" commit ", " checkpoint "}, "watch", "--since", "1h", "--once", "--bookkeeping")
}
