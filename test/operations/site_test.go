package operations

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/testkit/txntest"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
)

var screenshots = flag.String("screenshots", "", "save screenshots of the pages in this directory")

// breakable wraps the character logic. While broken is set, Fund panics.
type breakable struct {
	logic.Character
	broken *atomic.Bool
}

func (c breakable) Fund(ctx concern.Context, to *rpgv1.Character, in *rpgv1.Funds) (*rpgv1.Character, error) {
	if c.broken.Load() {
		panic("the purse has a hole")
	}
	return c.Character.Fund(ctx, to, in)
}

// site is a running platform with a portal.
type site struct {
	t      *testing.T
	cfg    platformfile.Config
	broken atomic.Bool
	node   *node.Node
	game   rpgv1.RpgServiceClient
	runner txn.Runner
	// keys holds an API key for each role, if authentication is enabled.
	keys map[auth.Role]string
}

// newSite starts the rpg, with any further Concerns.
func newSite(t *testing.T, authenticated bool, more ...node.Concern) *site {
	t.Helper()
	log := kafkatest.Config(t)
	w := &site{t: t, keys: map[auth.Role]string{}}
	app := node.Application{
		Name: "rpg",
		Concerns: []node.Concern{
			rpgv1.NewPlayer(logic.Player{}),
			rpgv1.NewCharacter(breakable{broken: &w.broken}),
		},
		Functions: []txn.Function{payWages, buySoldOut},
		Services:  append(rpgedge.Services(), node.Service{Register: func(_ grpc.ServiceRegistrar, r txn.Runner) { w.runner = r }}),
	}
	app.Concerns = append(app.Concerns, more...)
	file := nodetest.NewFile(t, log, rpgMigrationsWith(t, more), nodetest.Partitioned("player", 2), nodetest.Partitioned("character", 4))
	file.Routing = new("log") // the pages show visits
	file.Storage.TraceCalls = new(true)
	// The schedule runs only when a test triggers it, and then fails because it names no character.
	file.Schedules = []*platformv1.Schedule{
		{Name: new("salary"), Cron: new(audit.DistantCron()), Missed: new("once"), Method: new("rpg.v1.RpgService/FundCharacter")},
	}
	w.cfg = app.Complete(file)
	if *screenshots != "" {
		w.cfg.Name, w.cfg.Environment = new("rpg"), new("demo")
	}
	if authenticated {
		w.cfg.Edge.Auth = &platformv1.Auth{Keys: new(w.keyFile())}
	}
	if _, err := nodetest.TryPublish(t.Context(), log, w.cfg, "anna@ops"); err != nil {
		t.Fatal(err)
	}
	roles := node.AllRoles()
	roles.Portal = true
	w.node, _ = nodetest.StartNode(t, node.Config{
		Application: app, Platform: w.cfg, Roles: roles,
		Portal: node.PortalConfig{HTTP: "127.0.0.1:0", TraceURL: "https://traces.example/trace/{trace_id}"},
		Logger: slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})),
	})
	conn := nodetest.DialEdge(t, w.node,
		grpc.WithUnaryInterceptor(func(
			ctx context.Context, method string, in, out any, c *grpc.ClientConn, call grpc.UnaryInvoker,
			opts ...grpc.CallOption,
		) error {
			if key := w.keys[auth.Admin]; key != "" {
				ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+key)
			}
			return call(ctx, method, in, out, c, opts...)
		}))
	w.game = rpgv1.NewRpgServiceClient(conn)
	return w
}

// rpgMigrationsWith returns the migrations of the rpg, and one that creates the tables of further Concerns.
func rpgMigrationsWith(t *testing.T, more []node.Concern) fs.FS {
	t.Helper()
	if len(more) == 0 {
		return db.Migrations()
	}
	sql := "-- +goose Up\n"
	for _, m := range (node.Application{Concerns: more}).Mappings() {
		sql += pg.Schema(m)
	}
	dir := t.TempDir()
	added := filepath.Join(dir, "00099_more.sql")
	if err := errors.Join(os.CopyFS(dir, db.Migrations()), os.WriteFile(added, []byte(sql), 0o600)); err != nil {
		t.Fatal(err)
	}
	return os.DirFS(dir)
}

// keyFile creates a key for each role, and returns the path of the key file.
func (w *site) keyFile() string {
	var lines strings.Builder
	for r := auth.Viewer; r <= auth.Admin; r++ {
		key, line, err := auth.NewKey("kim-"+r.String(), r)
		if err != nil {
			w.t.Fatal(err)
		}
		w.keys[r] = key
		lines.WriteString(line + "\n")
	}
	file := filepath.Join(w.t.TempDir(), "keys.txt")
	if err := os.WriteFile(file, []byte(lines.String()), 0o600); err != nil {
		w.t.Fatal(err)
	}
	return file
}

func (w *site) url() string { return "http://" + w.node.PortalAddr() + "/" }

func coins(n int64) *rpgv1.Currency { return &rpgv1.Currency{Gold: n} }

// characters creates the characters, five per player.
func (w *site) characters(ids ...string) {
	w.t.Helper()
	for i, id := range ids {
		player := fmt.Sprintf("brock-%02d", i/5)
		if i%5 == 0 {
			if _, err := w.game.CreatePlayer(w.t.Context(),
				&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: player, Username: player}}); err != nil {
				w.t.Fatal(err)
			}
		}
		if _, err := w.game.CreateCharacter(w.t.Context(), &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
			Id: id, PlayerId: player, Fullname: "Character " + id, Active: true, Currency: coins(1000),
			Items: []*rpgv1.Item{{Id: id + "-1", Description: "a rusty sword"}},
		}}); err != nil {
			w.t.Fatal(err)
		}
	}
}

func (w *site) trade(from, to string, amount int64) error {
	_, err := w.game.Trade(w.t.Context(), &rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: from, Currency: coins(amount)}, Rhs: &rpgv1.TradeSide{CharacterId: to},
	})
	return err
}

func (w *site) fund(id string, amount int64) error {
	_, err := w.game.FundCharacter(w.t.Context(), &rpgv1.FundCharacterRequest{Id: id, Currency: coins(amount)})
	return err
}

// later funds a character after five minutes. The returned channel receives the outcome.
func (w *site) later(id string, amount int64) <-chan error {
	w.t.Helper()
	ctx, log := w.t.Context(), kafka.Config{Bootstrap: w.cfg.GetKafka().GetBootstrap()}
	must := func(err error) {
		w.t.Helper()
		if err != nil {
			w.t.Fatal(err)
		}
	}
	version, err := registry.Current(ctx, log, w.cfg.Names())
	must(err)
	producer, err := kafka.NewProducer(log)
	must(err)
	defer producer.Close()
	router := topology.NewRouter(version.GetConfig())
	client, err := txnsubmit.New(txnsubmit.Config{Router: router, Sender: txntest.Delayer{Next: producer}})
	must(err)
	defer client.Close()
	fund := rpgv1.CharacterFund(id, &rpgv1.Funds{Currency: coins(amount)})
	submitted, err := client.Submit(txntest.StartingAt(ctx, time.Now().Add(5*time.Minute)), fund.Step)
	must(err)
	done := make(chan error, 1)
	go func() {
		txns := &admin.TransactionService{Platform: admin.New(admin.Config{Log: log, Router: router})}
		s, err := txns.WaitTransaction(ctx, &adminv1.WaitTransactionRequest{Id: submitted.String()})
		if s.GetError() != nil {
			err = txnstate.ErrorFromProto(s.GetError())
		}
		done <- err
	}()
	return done
}

// load sends n requests, 64 at a time.
func (w *site) load(n int, ids ...string) {
	w.t.Helper()
	next := make(chan int)
	var senders sync.WaitGroup
	for range 64 {
		senders.Go(func() {
			for i := range next {
				a, b := ids[i%len(ids)], ids[(i+1)%len(ids)]
				var err error
				switch i % 4 {
				case 0:
					err = w.trade(a, b, 1)
				case 1:
					err = w.fund(a, 1)
				case 2:
					_, err = w.game.ReadCharacter(w.t.Context(), &rpgv1.ReadCharacterRequest{Id: a})
				default:
					if err = w.trade(a, b, 1_000_000); status.Code(err) == codes.FailedPrecondition {
						err = nil // this trade is meant to fail
					}
				}
				if err != nil {
					w.t.Errorf("request %d: %v", i, err)
				}
			}
		})
	}
	for i := range n {
		next <- i
	}
	close(next)
	senders.Wait()
}

func ids(n int) (list []string) {
	for i := range n {
		list = append(list, fmt.Sprintf("hero-%02d", i))
	}
	return list
}
