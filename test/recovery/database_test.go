package recovery

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// Cached instances are served during a database outage, and all rows are written afterwards.

func TestServersDatabaseShutdown(t *testing.T) {
	if testing.Short() {
		t.Skip("with -short, TestServersDatabaseKill covers this")
	}
	t.Parallel()
	databaseAway(t, (*devpostgres.Server).Shutdown)
}

func TestServersDatabaseKill(t *testing.T) {
	t.Parallel()
	databaseAway(t, (*devpostgres.Server).Kill)
}

func databaseAway(t *testing.T, away func(*devpostgres.Server) error) {
	s := programtest.NewServersOwnDatabase(t)
	s.AddUncachedPlayer("outsider")
	p := s.Start()
	c := p.Client()
	const n = 50
	id := func(i int) string { return fmt.Sprintf("p%02d", i) }
	for i := range n {
		programtest.CreatePlayer(t, c, id(i))
	}
	for i := range n {
		s.AwaitPlayer(id(i), "first", 1)
	}
	// A new player needs no database either, once the processor has read the existing keys.
	for {
		if err := away(s.Database); err != nil {
			t.Fatal(err)
		}
		_, err := c.CreatePlayer(t.Context(), programtest.NewPlayer("newcomer"))
		if err == nil {
			break
		}
		if status.Code(err) != codes.Unavailable {
			t.Fatal(err)
		}
		if err := s.Database.Restart(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(3 * time.Second)
	}
	// Reads and writes of cached instances continue normally.
	for i := range n {
		programtest.Revise(t, c, id(i), "second")
		programtest.Revise(t, c, id(i), "third")
		if got := programtest.Revision(t, c, id(i)); got != "third" {
			t.Fatalf("%s is %q", id(i), got)
		}
	}
	// Uncached instances fail quickly with UNAVAILABLE.
	refused := func(err error) {
		t.Helper()
		if code := status.Code(err); code != codes.Unavailable {
			t.Errorf("code %v, want %v: %v", code, codes.Unavailable, err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	_, err := c.ReadPlayer(ctx, &rpgv1.ReadPlayerRequest{Id: "outsider"})
	refused(err)
	programtest.RPG(t, nil, "edge", "read", "player", "id=outsider", "--edge", p.Addresses.GRPC).Want(t, 4, "UNAVAILABLE")
	if got := programtest.Revision(t, c, id(0)); got != "third" {
		t.Fatalf("after that, %s is %q", id(0), got)
	}

	if err := s.Database.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	for i := range n {
		s.AwaitPlayer(id(i), "third", 3)
	}
	testkit.RetryOn(t, testkit.Outage, func() error {
		_, err := c.ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{Id: "outsider"})
		return err
	})
	s.AwaitPlayer("newcomer", "first", 1)
	total, err := programtest.Value[int](s, "SELECT count(*) FROM player")
	if err != nil || total != n+2 {
		t.Errorf("%d rows, want %d (%v)", total, n+2, err)
	}
	p.Stop()
}

// If the process dies during a database outage, acknowledged changes are recovered from the log.
func TestServersKillWhileDatabaseDown(t *testing.T) {
	if testing.Short() {
		t.Skip("initializes a PostgreSQL server for one rare case")
	}
	t.Parallel()
	s := programtest.NewServersOwnDatabase(t)
	p := s.Start()
	programtest.CreatePlayer(t, p.Client(), "p1")
	character := &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{Id: "c1", PlayerId: "p1", Fullname: "Brock"}}
	if _, err := p.Client().CreateCharacter(t.Context(), character); err != nil {
		t.Fatal(err)
	}
	s.AwaitPlayer("p1", "first", 1)
	if err := s.Database.Shutdown(); err != nil {
		t.Fatal(err)
	}
	programtest.Revise(t, p.Client(), "p1", "second")
	funds := &rpgv1.FundCharacterRequest{Id: "c1", Currency: &rpgv1.Currency{Gold: 7}}
	if _, err := p.Client().FundCharacter(t.Context(), funds); err != nil {
		t.Fatal(err)
	}
	p.Kill()

	p = s.Start() // the database is still down
	if got, err := p.Client().ReadCharacter(t.Context(), &rpgv1.ReadCharacterRequest{Id: "c1"}); got.GetCurrency().GetGold() != 7 {
		t.Fatalf("after the restart c1 is %v (%v)", got, err)
	}
	// ReadPlayer would also list the player's characters, which only the database knows. An update returns the player alone.
	got, err := p.Client().UpdatePlayer(t.Context(), &rpgv1.UpdatePlayerRequest{
		Player: &rpgv1.Player{Id: "p1", Active: true}, UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"active"}},
	})
	if err != nil || got.GetLimitsId() != "second" {
		t.Fatalf("after the restart p1 is %v (%v)", got, err)
	}
	if err := s.Database.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	s.AwaitPlayer("p1", "second", 3)
	p.Stop()
}

// A process starts while the database is down, and works once it is up.
func TestServersDatabaseDownAtStart(t *testing.T) {
	if testing.Short() {
		t.Skip("initializes a PostgreSQL server for one rare case")
	}
	t.Parallel()
	s := programtest.NewServersOwnDatabase(t)
	if err := s.Database.Shutdown(); err != nil {
		t.Fatal(err)
	}
	p := s.Start()
	_, err := p.Client().CreatePlayer(t.Context(), programtest.NewPlayer("p1"))
	if status.Code(err) != codes.Unavailable {
		t.Errorf("error %v, want %v", err, codes.Unavailable)
	}
	// The database driver's error contains an address and a user name, so it must appear in the
	// process's log but not in the response. If the read went through Kafka, the response instead
	// carries the processor's message, which names the instance.
	processor := `"player \"p1\" is not in memory, and the database is unavailable`
	if _, body := p.Request("GET", "/v1/players/p1", ""); strings.Contains(body, "connect") ||
		!strings.Contains(body, `"the database `) && !strings.Contains(body, processor) {
		t.Errorf("unexpected error body: %s", body)
	} else if _, rest, _ := strings.Cut(body, `"error_id":"`); len(rest) < 36 || !strings.Contains(p.Log(), rest[:36]) {
		t.Errorf("the log does not have the id in %s", body)
	}
	if err := s.Database.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	testkit.RetryOn(t, testkit.Outage, func() error {
		_, err := p.Client().CreatePlayer(t.Context(), programtest.NewPlayer("p1"))
		return err
	})
	s.AwaitPlayer("p1", "first", 1)
	p.Stop()
}
