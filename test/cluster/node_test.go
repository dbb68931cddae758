package cluster

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// A handler panic aborts its transaction without stopping the process. The caller gets an error, a
// dead letter is written, and the instances are unchanged and usable.
func TestHandlerPanicAbortsOnlyItsTransaction(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, stop := w.Start(t, node.AllRoles())
	c := rpgtest.Client(t, n)
	if _, err := c.CreatePlayer(t.Context(), &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "p", Username: "anna"}}); err != nil {
		t.Fatal(err)
	}
	for _, id := range []string{"c1", "c2"} {
		if _, err := c.CreateCharacter(t.Context(), &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
			Id: id, PlayerId: "p", Fullname: id, Currency: &rpgv1.Currency{Gold: 100},
		}}); err != nil {
			t.Fatal(err)
		}
	}
	fund := func(amount int64) error {
		_, err := c.FundCharacter(t.Context(), &rpgv1.FundCharacterRequest{Id: "c1", Currency: &rpgv1.Currency{Gold: amount}})
		return err
	}
	trade := func(amount int64) error {
		_, err := c.Trade(t.Context(), &rpgv1.TradeRequest{
			Lhs: &rpgv1.TradeSide{CharacterId: "c1", Currency: &rpgv1.Currency{Gold: amount}}, Rhs: &rpgv1.TradeSide{CharacterId: "c2"},
		})
		return err
	}
	for name, do := range map[string]func(int64) error{"Fund": fund, "CreditFunds": trade} {
		err := do(13)
		if status.Code(err) != codes.Internal {
			t.Errorf("%s: %v, want %v", name, err, codes.Internal)
		}
		for _, want := range []string{name, "panicked", "dead-letter topic"} {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%s: the message lacks %q: %v", name, want, err)
			}
		}
	}
	if a, b := rpgtest.Gold(t, c, "c1"), rpgtest.Gold(t, c, "c2"); a != 100 || b != 100 {
		t.Errorf("after the panics c1 has %d and c2 %d, want 100 each", a, b)
	}
	// The panics must not have left either instance locked.
	if err := trade(40); err != nil {
		t.Fatal(err)
	}
	if err := fund(1); err != nil {
		t.Fatal(err)
	}
	if a, b := rpgtest.Gold(t, c, "c1"), rpgtest.Gold(t, c, "c2"); a != 61 || b != 140 {
		t.Errorf("c1 has %d and c2 %d, want 61 and 140", a, b)
	}
	stop()

	reader, err := kafka.NewReader(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	reasons := map[string]string{}
	at := logrecord.TopicPartition{Topic: w.Config.Names().DeadLetterTopic("character")}
	_, err = reader.ReadTo(t.Context(), at, kafka.OffsetBeginning, func(r logrecord.Record) error {
		q, step := &rkcyv1.DeadLetter{}, &rkcyv1.Step{}
		if err := proto.Unmarshal(r.Value, q); err != nil {
			return err
		}
		if _, err := txnstate.IDFromBytes(q.GetTxnId()); err != nil {
			t.Errorf("the record has no transaction: %v", q)
		}
		if err := proto.Unmarshal(q.GetValue(), step); err != nil {
			return err
		}
		reasons[step.GetCommand()] = q.GetReason()
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(reasons) != 2 || !strings.Contains(reasons["Fund"], "thirteen") || !strings.Contains(reasons["CreditFunds"], "nil pointer") {
		t.Errorf("the dead-letter topic has %q", reasons)
	}
}

// Each role can run in its own process.
func TestRolesRunInSeparateNodes(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	_, stopStorage := w.Start(t, node.Roles{Storage: true})
	_, stopProcessor := w.Start(t, node.Roles{Processor: true})
	n, stopEdge := w.Start(t, node.Roles{Edge: true})
	c := rpgtest.Client(t, n)
	if _, err := c.CreatePlayer(t.Context(), &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "p1", Username: "anna"}}); err != nil {
		t.Fatal(err)
	}
	// Without a processor, the request times out. It stays in the log, where the next processor
	// will find it.
	stopProcessor()
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err := c.ReadPlayer(ctx, &rpgv1.ReadPlayerRequest{Id: "p1"})
	if status.Code(err) != codes.DeadlineExceeded {
		t.Errorf("without a processor: %v, want %v", err, codes.DeadlineExceeded)
	}
	_, stopProcessor = w.Start(t, node.Roles{Processor: true})
	p, err := c.ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{Id: "p1"})
	if err != nil || p.GetUsername() != "anna" {
		t.Errorf("%v, %v", p, err)
	}
	stopEdge()
	stopProcessor()
	stopStorage()
	if n.HTTPAddr() == "" || (&node.Node{}).HTTPAddr() != "" {
		t.Error("want an address with the edge role, and none without it")
	}
}

// A node that cannot start returns an error that says why.
func TestRunReportsWhyStartFailed(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	run := func(change func(*node.Config)) error {
		cfg := node.Config{
			Application: rpgtest.Application(), Platform: w.Config.Clone(), Roles: node.AllRoles(), StartTimeout: 2 * time.Second,
		}
		change(&cfg)
		n, err := node.New(cfg)
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // a node that does start would never return
		defer cancel()
		return n.Run(ctx)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	taken := l.Addr().String()
	defer l.Close()
	for name, c := range map[string]struct {
		change func(*node.Config)
		code   errcode.Code
		words  []string
	}{
		"no role": {func(c *node.Config) { c.Roles = node.Roles{} }, errcode.InvalidArgument, []string{"role"}},
		"no broker": {func(c *node.Config) { c.Platform.Kafka.Bootstrap = new("127.0.0.1:1") }, errcode.Unavailable,
			[]string{"127.0.0.1:1"}},
		"not published": {func(c *node.Config) { c.Platform.Name = new("nowhere") }, errcode.NotFound,
			[]string{"nowhere", "platform update"}},
		"unpublished Concern": {func(c *node.Config) {
			c.Application.Concerns = append(c.Application.Concerns, bankRelease("account").Concerns...)
		}, errcode.FailedPrecondition, []string{`"account"`, "platform update"}},
		"port in use": {func(c *node.Config) { c.Platform.Edge.Http = &taken }, errcode.FailedPrecondition, []string{taken}},
		"not an address": {func(c *node.Config) {
			c.Platform.Storage.Targets = []*platformv1.Target{
				{Name: new("main"), Role: new("primary"), Dsn: new("postgres://nobody@host:port/name")},
			}
		}, errcode.InvalidArgument, []string{"storage.targets[0].dsn"}},
	} {
		t.Run(name, func(t *testing.T) {
			err := run(c.change)
			if txn.CodeOf(err) != c.code {
				t.Fatalf("error %v, want %v", err, c.code)
			}
			for _, want := range c.words {
				if !strings.Contains(err.Error(), want) {
					t.Errorf("the error lacks %q: %v", want, err)
				}
			}
		})
	}
}

func TestConfigValidateReportsEveryProblem(t *testing.T) {
	err := node.Config{Application: node.Application{Concerns: []node.Concern{
		rpgv1.NewPlayer(logic.Player{}), rpgv1.NewPlayer(logic.Player{}),
	}}, Platform: platformfile.Config{File: &platformv1.File{Name: new("UPPER")}}}.WithDefaults().Validate()
	if err == nil {
		t.Fatal("Validate returned no error")
	}
	// Every problem is reported at once.
	for _, want := range []string{
		"Name and at least one Concern", `Concern "player" is listed twice`, "UPPER",
		"kafka.bootstrap", "no role", "no primary",
	} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("the error lacks %q: %v", want, err)
		}
	}
}
