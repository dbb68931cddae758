package edge

import (
	"context"
	"flag"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

var overloadDuration = flag.Duration("overload.duration", 5*time.Second, "least duration of the load in TestFlowControlBoundsTheLag")

const (
	rowsPerWrite  = 25
	rowsPerSecond = 420
)

// bulkWriter replaces CreateOffer with a function that creates many players.
type bulkWriter struct{ rpgedge.Game }

func (bulkWriter) CreateOffer(tx txn.Tx, _ *rpgv1.TradeRequest) (*rpgv1.Offer, error) {
	for range rowsPerWrite {
		id := tx.NewKey()
		rpgv1.Players(tx).Create(&rpgv1.Player{Id: id, Username: id})
	}
	return &rpgv1.Offer{}, nil
}

// slowPlatform has two edges, and a storage worker in a third node. Its database takes rowsPerSecond new players, and none
// while conn holds the advisory lock 1.
type slowPlatform struct {
	t       *testing.T
	conn    *pgx.Conn
	tokens  *devtoken.Issuer
	storage *node.Node
	edges   [2]*node.Node
	games   [2]rpgv1.RpgServiceClient
	players atomic.Int64
}

func newSlowPlatform(t *testing.T, options ...nodetest.FileOption) *slowPlatform {
	w := rpgtest.NewPlatform(t, options...)
	conn, err := pgx.Connect(t.Context(), w.Config.Primary().GetDsn())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	p := &slowPlatform{t: t, conn: conn, tokens: devtoken.New()}
	app := rpgtest.Application()
	app.Services = []service.Definition{rpgv1.NewRpgService(bulkWriter{})}
	start := func(roles node.Roles) *node.Node {
		n, _ := nodetest.StartNode(t, node.Config{Application: app, Platform: w.Config, Roles: roles, DevTokens: p.tokens})
		return n
	}
	p.storage = start(node.Roles{Storage: true})
	p.edges = [2]*node.Node{start(node.Roles{Edge: true, Processor: true}), start(node.Roles{Edge: true})}
	p.games = [2]rpgv1.RpgServiceClient{rpgtest.Client(t, p.edges[0]), rpgtest.Client(t, p.edges[1])}
	p.execute(fmt.Sprintf(`CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
	PERFORM pg_advisory_xact_lock(1), pg_sleep((SELECT count(*) FROM added) / %d.0);
	RETURN NULL;
END $$;
CREATE TRIGGER slow AFTER INSERT ON player REFERENCING NEW TABLE AS added FOR EACH STATEMENT EXECUTE FUNCTION slow()`, rowsPerSecond))
	return p
}

func (p *slowPlatform) execute(sql string) {
	p.t.Helper()
	if _, err := p.conn.Exec(p.t.Context(), sql); err != nil {
		p.t.Fatal(err)
	}
}

// as returns the context of a member of staff. Staff have no budget, so only flow control refuses their writes.
func (p *slowPlatform) as(name string) context.Context {
	token, err := p.tokens.Token(auth.Principal{Name: name, Role: auth.Admin})
	if err != nil {
		p.t.Error(err)
	}
	return metadata.AppendToOutgoingContext(p.t.Context(), "authorization", "Bearer "+token)
}

// lag returns the value of the metric rkcy_storage_lag_seconds, for the Concern that lags the most.
func (p *slowPlatform) lag() (lag time.Duration) {
	for _, s := range p.storage.StorageStatus() {
		if !s.Oldest.IsZero() {
			lag = max(lag, time.Since(s.Oldest))
		}
	}
	return lag
}

// writeResults describes the writes of a caller.
type writeResults struct {
	admitted, refused int
	// slowest is the duration of the slowest admitted write, and maxLag the largest lag at the start of a write.
	slowest, maxLag time.Duration
}

// write starts perSecond writes per second on the edges in turn, without waiting for their responses. They have one row
// each unless bulk is true.
func (p *slowPlatform) write(caller string, bulk bool, perSecond int, lasting time.Duration) (r writeResults) {
	ctx, games := p.as(caller), p.games
	var mu sync.Mutex
	var writes sync.WaitGroup
	start := time.Now()
	for i := range perSecond * int(lasting.Seconds()) {
		time.Sleep(time.Until(start.Add(time.Duration(i) * time.Second / time.Duration(perSecond))))
		writes.Go(func() {
			began, lag := time.Now(), p.lag()
			var err error
			if bulk {
				_, err = games[i%2].CreateOffer(ctx, &rpgv1.TradeRequest{})
			} else {
				player := &rpgv1.Player{Username: fmt.Sprint(caller, p.players.Add(1))}
				_, err = games[i%2].CreatePlayer(ctx, &rpgv1.CreatePlayerRequest{Player: player})
			}
			mu.Lock()
			defer mu.Unlock()
			r.maxLag = max(r.maxLag, lag)
			switch status.Code(err) {
			case codes.OK:
				r.admitted++
				r.slowest = max(r.slowest, time.Since(began))
			case codes.ResourceExhausted:
				r.refused++
			default:
				p.t.Errorf("write %d of %s: %v", i, caller, err)
			}
		})
	}
	writes.Wait()
	p.t.Logf("%s: %+v", caller, r)
	return r
}

// add adds the counts of another round.
func (r *writeResults) add(more writeResults) {
	r.admitted += more.admitted
	r.refused += more.refused
}

// One caller writes 2.5 times as fast as the database, like many browsers, which don't wait for each other. Without flow
// control, the lag would grow without limit, and the lists would fail. Package txnsubmit tests the rates and the delays,
// with a clock that a busy machine does not affect.
func TestFlowControlBoundsTheLag(t *testing.T) {
	p := newSlowPlatform(t)
	var heavy, bystander writeResults
	var mu sync.Mutex
	var rounds sync.WaitGroup
	load, stop := context.WithCancel(t.Context())
	defer rounds.Wait()
	defer stop()
	rounds.Go(func() {
		for ; load.Err() == nil; _ = supervise.Sleep(load, time.Second) {
			rounds.Go(func() {
				r := p.write("heavy", true, rowsPerSecond*5/2/rowsPerWrite, time.Second)
				mu.Lock()
				defer mu.Unlock()
				heavy.add(r)
			})
		}
	})
	soFar := func() writeResults {
		mu.Lock()
		defer mu.Unlock()
		return heavy
	}
	began := time.Now()
	testkit.Until(t, "flow control refuses writes", func() bool { return soFar().refused > 0 })

	// The overload goes on for as long as these steps take.
	before := soFar()
	for first := true; first || time.Since(began) < *overloadDuration; first = false {
		bystander.add(p.write("bystander", false, 1, 2*time.Second))
	}
	testkit.Until(t, "the overload is both served and refused", func() bool {
		now := soFar()
		return (now.admitted-before.admitted)*rowsPerWrite > 3*rowsPerSecond && now.refused > before.refused
	})
	testkit.Until(t, "the lag is back under ten seconds", func() bool { return p.lag() < 10*time.Second })
	// A list waits for all that was written before it, but only for ten seconds.
	request := &edgev1.ListRequest{Concern: "player", Consistency: edgev1.Consistency_CONSISTENCY_LINEARIZABLE}
	if _, err := rpgtest.ReadClient(t, p.edges[1]).List(p.as("reader"), request); err != nil {
		t.Errorf("list: %v", err)
	}
	stop()
	rounds.Wait()
	if bystander.refused > 0 {
		t.Errorf("%d writes of the bystander were refused", bystander.refused)
	}
	testkit.Until(t, "flow control ends", func() bool { return p.storage.StorageStatus()[0].WriteSpacing == 0 })
}

func TestFlowControlCanBeTurnedOff(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes ten seconds")
	}
	p := newSlowPlatform(t, func(f platformfile.Config) { f.Storage.FlowControl = new(false) })
	if r := p.write("heavy", true, rowsPerSecond*5/2/rowsPerWrite, 10*time.Second); r.refused > 0 || r.maxLag < 4*time.Second {
		t.Error("want every write admitted, although the database lags")
	}
}

func TestFlowControlIgnoresAStalledDatabase(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes half a minute")
	}
	p := newSlowPlatform(t)
	p.write("before", false, 20, 2*time.Second)
	p.execute("SELECT pg_advisory_lock(1)")
	during := p.write("during", false, 20, 20*time.Second)
	p.execute("SELECT pg_advisory_unlock(1)")
	after := p.write("after", false, 20, 5*time.Second)
	if during.refused+after.refused > 0 || max(during.slowest, after.slowest) > time.Second {
		t.Error("want every write admitted within a second")
	}
	if during.maxLag < 15*time.Second {
		t.Error("the metric does not show the lag")
	}
}

// The load is more than half of the database's rate, so it needs over a minute to catch up.
func TestFlowControlIgnoresAnOutage(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes a minute and a half")
	}
	const perSecond = 10
	p := newSlowPlatform(t)
	p.write("before", true, perSecond, 2*time.Second)
	p.execute(`CREATE FUNCTION down() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE cannot_connect_now; END $$;
CREATE TRIGGER down BEFORE INSERT ON player EXECUTE FUNCTION down()`)
	during := p.write("during", true, perSecond, time.Minute)
	p.execute("DROP TRIGGER down ON player")
	after := p.write("after", true, perSecond, 20*time.Second)
	if during.refused+after.refused > 0 || max(during.slowest, after.slowest) > time.Second || during.maxLag < 50*time.Second {
		t.Error("want every write admitted within a second, although the database lags by a minute")
	}
}
