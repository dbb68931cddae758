package operations

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint/failpointtest"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// lossyPlatform is a platform with two processors, in which a test can drop messages. A trade first
// locks the payer in one processor, and then commits at the payee in the other. Both characters
// start with 100 gold.
type lossyPlatform struct {
	*rpgtest.Platform
	t            *testing.T
	leader       *node.Node
	client       rpgv1.RpgServiceClient
	operator     *admin.Service
	kafka        *kafka.Admin
	payer, payee string
	// skew is added to the processors' clocks.
	skew atomic.Int64
}

func newLossyPlatform(t *testing.T) *lossyPlatform {
	t.Helper()
	w := &lossyPlatform{Platform: rpgtest.NewPlatform(t, nodetest.AllActive), t: t}
	version, err := registry.Current(t.Context(), w.Kafka, w.Config.Names())
	if err != nil {
		t.Fatal(err)
	}
	w.operator = w.Admin(version.GetConfig())
	w.kafka, err = kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.kafka.Close)
	var nodes []*node.Node
	for _, roles := range []node.Roles{node.AllRoles(), {Processor: true}} {
		n, _ := nodetest.StartNode(t, node.Config{
			Application: rpgtest.Application(), Platform: w.Config, Roles: roles,
			Now: func() time.Time { return time.Now().Add(time.Duration(w.skew.Load())) },
		})
		nodes = append(nodes, n)
	}
	testkit.Until(t, "both processors serve partitions", func() bool {
		return !slices.ContainsFunc(nodes, func(n *node.Node) bool {
			s, _ := n.ProcessorStatus()
			return s.Partitions == 0 || s.Restoring > 0
		})
	})
	w.leader, w.client = nodes[0], rpgtest.Client(t, nodes[0])
	w.payer, w.payee = rpgtest.KeyInPartition("a", 0), rpgtest.KeyInPartition("b", 1)
	if _, err := w.client.CreatePlayer(t.Context(),
		&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "p", Username: "anna"}}); err != nil {
		t.Fatal(err)
	}
	w.createCharacter(w.payer)
	w.createCharacter(w.payee)
	w.wantBalances(100, 100)
	return w
}

// createCharacter creates a character with 100 gold.
func (w *lossyPlatform) createCharacter(id string) {
	w.t.Helper()
	if _, err := w.client.CreateCharacter(w.t.Context(), &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
		Id: id, PlayerId: "p", Fullname: id, Currency: &rpgv1.Currency{Gold: 100},
	}}); err != nil {
		w.t.Fatal(err)
	}
}

func isMarker(r *rkcyv1.ProcessRecord) bool { return r.GetMarker() != nil }

func isSecondVisit(r *rkcyv1.ProcessRecord) bool { return r.GetVisit().GetVisit() == 1 }

// lose calls the request function while dropping the matching messages to a Concern. It returns the
// ID of the transaction that is left holding a lock.
func (w *lossyPlatform) lose(concern string, match func(*rkcyv1.ProcessRecord) bool, request func()) (id string) {
	w.t.Helper()
	topic, lost := w.Config.Names().ProcessTopic(concern), atomic.Pointer[txn.ID]{}
	failpointtest.Drop(topic, func(message any) bool {
		r := message.(*rkcyv1.ProcessRecord)
		if !match(r) {
			return false
		}
		lost.Store(new(txn.ID(append(slices.Clone(r.GetMarker().GetTxnId()), r.GetVisit().GetTxn().GetId()...))))
		return true
	})
	defer failpointtest.Drop(topic, nil)
	request()
	testkit.Until(w.t, "a lock is left", func() bool {
		return lost.Load() != nil && slices.Contains(w.lockHolders(), lost.Load().String())
	})
	return lost.Load().String()
}

func (w *lossyPlatform) lockHolders() (ids []string) {
	w.t.Helper()
	list, err := w.operator.ListTransactions(w.t.Context(), &adminv1.ListTransactionsRequest{States: []string{logreader.StatePrepared}})
	if err != nil {
		w.t.Fatal(err)
	}
	for _, lock := range list.GetTransactions() {
		ids = append(ids, lock.GetTxnId())
	}
	return ids
}

// trade moves the first amount of gold from the payer to the payee, and the second amount in the
// opposite direction.
func (w *lossyPlatform) trade(ctx context.Context, gold, back int64) error {
	_, err := w.client.Trade(ctx, &rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: w.payer, Currency: &rpgv1.Currency{Gold: gold}},
		Rhs: &rpgv1.TradeSide{CharacterId: w.payee, Currency: &rpgv1.Currency{Gold: back}},
	})
	return err
}

// loseCommitMarker commits a payment of 10 gold but drops its commit marker, so the payer stays
// locked. It returns the transaction ID.
func (w *lossyPlatform) loseCommitMarker() string {
	return w.lose("character", isMarker, func() {
		if err := w.trade(w.t.Context(), 10, 0); err != nil {
			w.t.Fatal(err)
		}
	})
}

func (w *lossyPlatform) wantBalances(payer, payee int64) {
	w.t.Helper()
	if a, b := rpgtest.Gold(w.t, w.client, w.payer), rpgtest.Gold(w.t, w.client, w.payee); a != payer || b != payee {
		w.t.Fatalf("balances are %d and %d, want %d and %d", a, b, payer, payee)
	}
}

func (w *lossyPlatform) problems() string {
	w.t.Helper()
	s, err := w.operator.GetStatus(w.t.Context(), &adminv1.GetStatusRequest{})
	if err != nil {
		w.t.Fatal(err)
	}
	return strings.Join(health.Failures(s.GetProblems()), "\n")
}

// awaitOverdue advances the processors' clocks until the status reports the transaction's lock as
// overdue and suggests "txn resolve".
func (w *lossyPlatform) awaitOverdue(id string) {
	w.t.Helper()
	testkit.Until(w.t, "the status reports the lock", func() bool {
		w.skew.Add(int64(time.Minute))
		problems := w.problems()
		return strings.Contains(problems, "lock_overdue") && strings.Contains(problems, "txn resolve "+id)
	})
}

func (w *lossyPlatform) awaitHealthy() {
	w.t.Helper()
	testkit.Until(w.t, "the status has no problems", func() bool { return w.problems() == "" })
}

func (w *lossyPlatform) maintain() {
	nodetest.MaintenanceOf(w.leader, w.kafka, w.operator.Router).Round(w.t.Context(), 1)
}

// resolve calls ResolveTransaction with the given choice. It fails the test unless the result
// equals want, or the request is rejected with an error that contains want.
func (w *lossyPlatform) resolve(id, choice, want string) {
	w.t.Helper()
	out, err := w.operator.ResolveTransaction(w.t.Context(), &adminv1.ResolveTransactionRequest{
		Id: id, Commit: choice == "commit", Abort: choice == "abort", DryRun: choice == "dry run", Reason: "test",
	})
	if err == nil && out.GetResult() != want || err != nil && (txn.CodeOf(err) != errcode.FailedPrecondition ||
		!strings.HasPrefix(want, "has ") || !strings.Contains(err.Error(), want)) {
		w.t.Fatalf("resolve with %q: %v, %v; want %q", choice, out, err, want)
	}
}

// deleteAll deletes the records of a topic.
func (w *lossyPlatform) deleteAll(topic string, partitions int32) {
	w.t.Helper()
	var tps []logrecord.TopicPartition
	for p := range partitions {
		tps = append(tps, logrecord.TopicPartition{Topic: topic, Partition: p})
	}
	ends, err := w.kafka.EndOffsets(w.t.Context(), tps)
	if err == nil {
		err = w.kafka.DeleteRecordsBefore(w.t.Context(), ends)
	}
	if err != nil {
		w.t.Fatal(err)
	}
}

func TestMaintenanceResolvesLostMarkers(t *testing.T) {
	t.Parallel()
	w := newLossyPlatform(t)
	resolveUnattended := func(id string) {
		w.awaitOverdue(id)
		testkit.Until(t, "maintenance releases the lock", func() bool {
			w.maintain()
			return len(w.lockHolders()) == 0
		})
		w.awaitHealthy()
	}
	resolveUnattended(w.loseCommitMarker())
	w.wantBalances(90, 110)

	resolveUnattended(w.lose("character", isMarker, func() {
		if err := w.trade(t.Context(), 10, 1000); status.Code(err) != codes.FailedPrecondition {
			t.Fatalf("a trade that the payee cannot afford: %v", err)
		}
	}))
	w.wantBalances(90, 110)
}

// The database waits before a trade whose commit marker was lost, and continues once the lock is resolved.
func TestLostMarkerDoesNotTearDatabase(t *testing.T) {
	if testing.Short() {
		t.Skip("waits until a storage worker reports a stall")
	}
	t.Parallel()
	w := newLossyPlatform(t)
	pool, err := pgxpool.New(t.Context(), w.Config.Primary().GetDsn())
	if err != nil {
		t.Fatal(err)
	}
	defer pool.Close()
	rows := func() (sum, highest int64) {
		if err := pool.QueryRow(t.Context(), `SELECT coalesce(sum(gold), 0)::bigint, coalesce(max(gold), 0) `+
			`FROM (SELECT (currency->>'gold')::bigint AS gold FROM "character") c`).Scan(&sum, &highest); err != nil {
			t.Fatal(err)
		}
		return sum, highest
	}
	testkit.Until(t, "the database has both characters", func() bool {
		sum, _ := rows()
		return sum == 200
	})
	id := w.loseCommitMarker()
	testkit.Until(t, "the status names the remedy", func() bool {
		if sum, _ := rows(); sum != 200 {
			t.Fatalf("the database has %d gold, want 200", sum)
		}
		problems := w.problems()
		return strings.Contains(problems, "lost its marker") && strings.Contains(problems, "txn resolve "+id)
	})
	w.resolve(id, "", "committed")
	testkit.Until(t, "the database has the trade", func() bool {
		sum, highest := rows()
		return sum == 200 && highest == 110
	})
	w.awaitHealthy()
}

func TestResolveAbortsLostVisitAndFreesItsKey(t *testing.T) {
	t.Parallel()
	w := newLossyPlatform(t)
	keyed := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", "k")
	abandoned, abandon := context.WithCancel(keyed)
	defer abandon()
	done := make(chan error, 1)
	id := w.lose("character", isSecondVisit, func() { go func() { done <- w.trade(abandoned, 10, 0) }() })
	abandon()
	<-done
	w.awaitOverdue(id)
	w.maintain()
	w.resolve(id, "dry run", "no outcome is recorded") // maintenance left the lock alone, since no outcome is known
	w.resolve(id, "", "has no recorded outcome")
	w.resolve(id, "commit", "has not committed")
	w.resolve(id, "abort", "aborted")
	w.awaitHealthy()
	w.wantBalances(100, 100)
	if err := w.trade(keyed, 10, 0); err != nil {
		t.Fatalf("retry with the same key: %v", err)
	}
	w.wantBalances(90, 110)
	w.resolve(id, "", "nothing to resolve")
}

// The second visit of a transaction is delayed rather than lost. If it arrives after an operator
// has aborted the transaction, it must not commit.
func TestResolveFencesLateVisit(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a platform for one rare case")
	}
	t.Parallel()
	w := newLossyPlatform(t)
	var late atomic.Pointer[[]byte]
	done := make(chan error, 1)
	patient, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	id := w.lose("character", func(r *rkcyv1.ProcessRecord) bool {
		if isSecondVisit(r) {
			raw, _ := proto.Marshal(r)
			late.Store(&raw)
		}
		return isSecondVisit(r)
	}, func() { go func() { done <- w.trade(patient, 10, 0) }() })
	w.resolve(id, "abort", "aborted")
	producer, err := kafka.NewProducer(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	if err := producer.Send(t.Context(), w.Config.Names().ProcessTopic("character"), 1, []byte(w.payee), *late.Load()); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err == nil {
		t.Error("the aborted trade succeeded")
	}
	w.wantBalances(100, 100)
}

func TestResolveFollowsTheOutcomeRecord(t *testing.T) {
	if testing.Short() {
		t.Skip("resolves two transactions in turn")
	}
	t.Parallel()
	w := newLossyPlatform(t)
	id := w.loseCommitMarker()
	w.resolve(id, "dry run", "would be committed")
	w.resolve(id, "abort", "has a recorded outcome that contradicts")
	w.resolve(id, "", "committed")
	w.wantBalances(90, 110)

	// The outcome record is in a storage topic, which keeps it while the lock holds back the database.
	id = w.loseCommitMarker()
	w.deleteAll(w.Config.Names().ResponseTopic(), 1)
	w.resolve(id, "abort", "has a recorded outcome that contradicts")
	w.resolve(id, "", "committed")
	w.wantBalances(80, 120)
}

// An earlier resolution recorded its decision and was then interrupted. It may have sent some of
// its markers, so a later resolution must not make the opposite choice.
func TestResolveKeepsEarlierDecision(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a platform for one rare case")
	}
	t.Parallel()
	w := newLossyPlatform(t)
	abandoned, abandon := context.WithCancel(t.Context())
	defer abandon()
	done := make(chan error, 1)
	id := w.lose("character", isSecondVisit, func() { go func() { done <- w.trade(abandoned, 10, 0) }() })
	abandon()
	<-done
	w.deleteAll(w.Config.Names().StorageTopic("character"), 2) // now no evidence contradicts a commit
	if _, err := w.operator.Begin(t.Context(), "test", "decide", "transaction "+id+": abort", nil); err != nil {
		t.Fatal(err)
	}
	w.resolve(id, "commit", "has a recorded outcome that contradicts")
	w.resolve(id, "abort", "aborted")
	w.wantBalances(100, 100)
}
