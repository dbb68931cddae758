package cli_test

import (
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/node"
)

func TestEjectWaitsForAcknowledgedChanges(t *testing.T) {
	t.Parallel()
	s := newServers(t)
	s.want(t, 0, nil, "platform", "update")
	s.want(t, 0, nil, "db", "migrate")
	n, stop := s.node(t, node.Roles{Edge: true, Processor: true})
	anna(t, connect(t, n))
	s.want(t, 3, []string{"nothing was dropped", "the application is running"}, "db", "eject")
	stop()
	s.want(t, 3, []string{"nothing was dropped", "acknowledged changes"}, "db", "eject")
	s.want(t, 0, nil, "db", "migrate", "--check")

	_, stop = s.node(t, node.Roles{Storage: true})
	s.shows(t, "anna", "db", "sql", "SELECT username FROM player")
	stop()
	s.want(t, 0, []string{"public.rkcy_position"}, "db", "eject")
	s.want(t, 3, []string{"lacks migrations", "00006_position.sql"}, "db", "migrate", "--check")

	// A replay would overwrite the changes that other programs have made since.
	conn, err := pgx.Connect(t.Context(), s.postgres)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(t.Context()) }()
	// Unlike imported tables, these are created again by the migrations.
	if _, err := conn.Exec(t.Context(), "DROP TABLE player, player_username, character, character_by_player_id, "+
		"offer, offer_by_recipient, offer_by_sender"); err != nil {
		t.Fatal(err)
	}
	s.want(t, 0, nil, "platform", "update")
	s.want(t, 0, nil, "db", "migrate")
	s.want(t, 3, []string{`ended by "eject"`}, "run", "--role", "storage")
}
