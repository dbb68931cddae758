package cli_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// A row that the database rejects after the response was sent does not block other rows. Every
// status command reports it, and "platform resume --rejected-rows" writes it once the cause is fixed.
func TestRejectedRowIsReportedAndRetried(t *testing.T) {
	t.Parallel()
	s := newServers(t)
	s.want(t, 0, nil, "platform", "update")
	s.want(t, 0, nil, "db", "migrate")
	conn, err := pgx.Connect(t.Context(), s.postgres)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.Background()) }()
	exec := func(sql string) {
		t.Helper()
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	exec(`ALTER TABLE character ADD CONSTRAINT decent CHECK (fullname <> 'rude')`)
	n, _ := s.node(t, node.Roles{Edge: true, Processor: true, Storage: true})
	edge := connect(t, n)
	c := anna(t, edge)
	create := func(id, name string) {
		t.Helper()
		if _, err := c.CreateCharacter(t.Context(),
			&rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{Id: id, PlayerId: "p1", Fullname: name}}); err != nil {
			t.Fatal(err)
		}
	}
	there := func(id string) error {
		var version int
		return conn.QueryRow(t.Context(), "SELECT rkcy_version FROM character WHERE id = $1", id).Scan(&version)
	}
	create("bad", "rude")
	const others = 8
	for i := range others {
		create(fmt.Sprint("good", i), "kind")
	}
	testkit.Eventually(t, "all others are written", func() error {
		for i := range others {
			if err := there(fmt.Sprint("good", i)); err != nil {
				return err
			}
		}
		return nil
	})
	if there("bad") == nil {
		t.Fatal("the row was not rejected")
	}
	operator := adminv1.NewPlatformServiceClient(edge)
	testkit.Eventually(t, "the portal shows it", func() error {
		status, err := operator.GetStatus(t.Context(), &adminv1.GetStatusRequest{})
		if err != nil {
			return err
		}
		got := strings.Join(health.Failures(status.GetProblems()), "\n")
		if !strings.Contains(got, `character "bad"`) || !strings.Contains(got, "decent") {
			return fmt.Errorf("problems: %s", got)
		}
		return nil
	})
	s.want(t, 1, []string{`character "bad"`, "decent", "game platform resume --rejected-rows"}, "status")
	s.want(t, 3, []string{"still rejected", `character "bad"`, "decent"}, "platform", "resume", "--rejected-rows")
	exec(`ALTER TABLE character DROP CONSTRAINT decent`)
	s.want(t, 0, []string{"main: "}, "platform", "resume", "--rejected-rows")
	if err := there("bad"); err != nil {
		t.Error(err)
	}
}
