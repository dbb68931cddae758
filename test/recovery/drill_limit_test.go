package recovery

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// The limits that docs/design/limits.md lists for messages of 1 MiB.
const (
	smallRequestBytes     = 209_715
	smallTransactionBytes = 419_430
	smallInstanceBytes    = 104_857
)

// setMessageLimit sets kafka.max_message_bytes in the platform file.
func setMessageLimit(s *programtest.Platform, size string) {
	s.T.Helper()
	file, err := os.ReadFile(s.File)
	if err != nil {
		s.T.Fatal(err)
	}
	rest, _, _ := strings.Cut(string(file), "kafka:")
	s.WriteFile(rest + "kafka:\n  max_message_bytes: " + size + "\n")
}

// createLaden creates a character with one item, whose description has n bytes. The last digit of the
// id selects the owner.
func createLaden(ctx context.Context, c rpgv1.RpgServiceClient, id string, n int) error {
	_, err := audit.Call(ctx, c.CreateCharacter, &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
		Id: id, PlayerId: "owner" + id[len(id)-1:], Fullname: id, Items: []*rpgv1.Item{{Id: "tome", Description: incompressible(n)}},
	}})
	return err
}

// incompressible returns n bytes of text that LZ4 cannot shrink. The brokers apply their limit after compression.
func incompressible(n int) string {
	var text strings.Builder
	for text.Len() < n {
		text.WriteString(rand.Text())
	}
	return text.String()[:n]
}

// excess requires that err has the given code and names the limit. It returns by how many bytes the limit
// was exceeded.
func excess(t *testing.T, err error, code codes.Code, limit int) int {
	t.Helper()
	m := regexp.MustCompile(fmt.Sprintf(`(\d+) bytes; at most %d are allowed`, limit)).FindStringSubmatch(status.Convert(err).Message())
	if status.Code(err) != code || m == nil {
		t.Fatalf("got %v, want %v with the limit %d", err, code, limit)
	}
	n, _ := strconv.Atoi(m[1])
	return n - limit
}

// couriers are two characters who pass an item back and forth. The first one has it.
type couriers [2]string

// pass trades the item with a request that is padded by n bytes. It retries until the outcome is known.
func (p *couriers) pass(ctx context.Context, c rpgv1.RpgServiceClient, n int) error {
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(ctx, "idempotency-key", uuid.NewString()), programtest.Patience)
	defer cancel()
	for {
		_, err := c.Trade(ctx, &rpgv1.TradeRequest{
			Lhs: &rpgv1.TradeSide{CharacterId: p[0], Items: []*rpgv1.Item{{Id: "tome", Description: strings.Repeat("x", n)}}},
			Rhs: &rpgv1.TradeSide{CharacterId: p[1]},
		})
		if err == nil {
			p[0], p[1] = p[1], p[0]
		}
		if code := status.Code(err); ctx.Err() != nil ||
			code != codes.Unavailable && code != codes.DeadlineExceeded && code != codes.Aborted {
			return err
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// With a message limit of 1 MiB, oversized requests fail at once, and the largest permitted ones succeed
// next to ordinary trades, also across a takeover. The limit can then be raised without a restart.
func TestDrillSmallMessageLimit(t *testing.T) {
	programtest.LongDrill(t)
	s := programtest.NewBareServers(t, programtest.AllActive)
	s.DSN = devpostgres.Test(t).NewDatabase(t)
	setMessageLimit(s, "1MiB")
	s.Prepare()
	producer, err := kafka.NewProducer(s.KafkaConfig())
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	if err := producer.Send(t.Context(), s.Names().JournalTopic(), 0, nil, []byte(incompressible(1<<20))); err == nil ||
		!strings.Contains(err.Error(), "Broker: Message size too large") {
		t.Fatalf("the broker does not enforce the limit: %v", err)
	}
	edge, victim := s.Start(), s.Start()
	testkit.Eventually(t, "both processes have partitions", func() error {
		if a, b := shareOf(edge), shareOf(victim); a <= 0 || b <= 0 {
			return fmt.Errorf("they have %d and %d", a, b)
		}
		return nil
	})
	c := edge.Client()
	l := newLedger(t, c)

	pairs := make([]couriers, ledgerPlayers)
	l.during(edge, func() {
		excess(t, createLaden(t.Context(), c, "giver-0", 400_000), codes.InvalidArgument, smallRequestBytes)
		item := 150_000 - excess(t, createLaden(t.Context(), c, "giver-0", 150_000), codes.InvalidArgument, smallInstanceBytes)
		for i := range pairs {
			pairs[i] = couriers{fmt.Sprint("giver-", i), fmt.Sprint("taker-", i)}
			if err := createLaden(t.Context(), c, pairs[i][0], item); err != nil {
				t.Fatal(err)
			}
			taker := &rpgv1.Character{Id: pairs[i][1], PlayerId: fmt.Sprint("owner", i), Fullname: pairs[i][1]}
			if _, err := audit.Call(t.Context(), c.CreateCharacter, &rpgv1.CreateCharacterRequest{Character: taker}); err != nil {
				t.Fatal(err)
			}
		}
		const slack = 16 // for the numbers in a transaction, whose lengths vary
		padding := 400_000 - excess(t, pairs[0].pass(t.Context(), c, 400_000), codes.InvalidArgument, smallRequestBytes) - slack

		// The edge accepts that request, but the transaction outgrows its own limit: it holds the padding
		// twice, in the request and in the payload of the debit, and the item in the results.
		for err := pairs[0].pass(t.Context(), c, padding); err != nil; err = pairs[0].pass(t.Context(), c, padding) {
			padding -= excess(t, err, codes.InvalidArgument, smallTransactionBytes)/2 + 1
		}
		t.Logf("the largest trade has %d bytes of padding", padding)
		const routing = 256 // for the list of participants, which depends on the owners of the characters
		passDuring(t, c, pairs, padding-routing, victim.Kill)
		t.Logf("the journals have %d commits in fragments", countManifests(s))
	})
	l.trade(edge)
	l.check(s, edge)
	if log := edge.Log() + victim.Log(); strings.Contains(log, "size too large") {
		t.Errorf("a record was too large:\n%s", log)
	}

	// Check the items on a cold cache, so that they come from the database.
	edge.Stop()
	s.DisablePreload()
	edge = s.Start()
	c = edge.Client()
	for _, p := range pairs {
		for i, id := range p {
			if got, err := audit.Call(t.Context(), c.ReadCharacter, &rpgv1.ReadCharacterRequest{Id: id}); err != nil ||
				len(got.GetItems()) != 1-i {
				t.Errorf("%s has %d items, want %d (%v)", id, len(got.GetItems()), 1-i, err)
			}
		}
	}

	setMessageLimit(s, "10MiB")
	l.during(edge, func() {
		s.Command("platform", "update").Want(t, 0, "kafka.max_message_bytes")
		testkit.Eventually(t, "the higher limit applies", func() error { return createLaden(t.Context(), c, "spare-0", 1_000_000) })
	})
	l.trade(edge)
	l.check(s, edge)
	edge.Stop()
}

// countManifests returns the number of commits in the journals that needed several records.
func countManifests(s *programtest.Platform) (n int) {
	s.T.Helper()
	reader, err := kafka.NewReader(s.KafkaConfig())
	if err != nil {
		s.T.Fatal(err)
	}
	defer reader.Close()
	for topic, count := range s.Topics() {
		if platform, _, _, kind, _, _ := topology.ParseTopic(topic); platform != s.Name || kind != topology.KindJournal {
			continue
		}
		for i := range int32(count) {
			if _, err := reader.ReadTo(s.T.Context(), logrecord.TopicPartition{Topic: topic, Partition: i},
				kafka.OffsetBeginning, func(r logrecord.Record) error {
					if r.Key[0] == 'm' {
						n++
					}
					return nil
				}); err != nil {
				s.T.Fatal(err)
			}
		}
	}
	return n
}

// passDuring calls fn while all pairs pass their items, with many passes before and after the call.
func passDuring(t *testing.T, c rpgv1.RpgServiceClient, pairs []couriers, padding int, fn func()) {
	t.Helper()
	const passes = 8
	group, ctx := errgroup.WithContext(t.Context())
	var warm atomic.Int32
	var called atomic.Bool
	for i := range pairs {
		group.Go(func() error {
			for done, after := 1, 0; after < passes; done++ {
				if err := pairs[i].pass(ctx, c, padding); err != nil {
					return fmt.Errorf("pass from %s: %w", pairs[i][0], err)
				}
				if called.Load() {
					after++
				} else if done == passes && int(warm.Add(1)) == len(pairs)/2 {
					fn()
					called.Store(true)
				}
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		t.Fatal(err)
	}
}

// If the brokers begin to enforce a lower limit than the published one, status names the setting, and
// lowering it loses nothing.
func TestDrillBrokersHaveLowerMessageLimit(t *testing.T) {
	programtest.LongDrill(t)
	s := programtest.NewServers(t)
	p := s.Start()
	l := newLedger(t, p.Client())
	version, err := registry.Current(t.Context(), s.KafkaConfig(), s.Names())
	if err != nil {
		t.Fatal(err)
	}
	admin, err := kafka.NewAdmin(s.KafkaConfig())
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	settings := map[string]map[string]string{}
	for _, spec := range topology.Topics(version.GetConfig()) {
		settings[spec.Name] = map[string]string{kafka.SettingMessageBytes: "1048576"}
	}
	if err := admin.AlterTopics(t.Context(), settings); err != nil {
		t.Fatal(err)
	}
	if r := s.Command("status", "--deep"); r.Code == 0 || !strings.Contains(r.Stdout, "set kafka.max_message_bytes") {
		t.Errorf("status has exit code %d, want a failure that names the setting:\n%s", r.Code, r.Stdout)
	}

	setMessageLimit(s, "1MiB")
	l.during(p, func() {
		ctx, cancel := context.WithCancel(t.Context())
		c, done := p.Client(), make(chan error, 1)
		go func() { done <- createLaden(ctx, c, "giver-0", 400_000) }()
		testkit.Eventually(t, "status names the setting", func() error {
			if r := s.Command("status"); r.Code == 0 || !strings.Contains(r.Stdout+r.Stderr, "message_too_large") {
				return fmt.Errorf("exit code %d: %s%s", r.Code, r.Stdout, r.Stderr)
			}
			return nil
		})
		s.WantRed("set kafka.max_message_bytes")
		s.Command("platform", "update").Want(t, exitRefused, "still running")
		p.Kill()
		cancel()
		if err := <-done; err == nil {
			t.Error("a request was acknowledged although its commit was too large")
		}
	})
	r, _ := s.OfflineCommand("platform", "update")
	// Unless the process was killed before it could save the request, the request must end first. It ends at its
	// deadline, which unblocks the queued trades.
	if strings.Contains(r.Stderr, "has unfinished work") {
		p = s.Start()
		testkit.Eventually(t, "no transaction is left", func() error {
			if list := s.Command("txn", "list"); list.Code != 0 || strings.Contains(list.Stdout, "character") {
				return fmt.Errorf("exit code %d: %s%s", list.Code, list.Stdout, list.Stderr)
			}
			return nil
		})
		p.Stop()
		r, _ = s.OfflineCommand("platform", "update")
	}
	r.Want(t, 0, "kafka.max_message_bytes")

	p = s.Start()
	excess(t, createLaden(t.Context(), p.Client(), "giver-0", 400_000), codes.InvalidArgument, smallRequestBytes)
	l.trade(p)
	l.check(s, p)
	s.Command("status", "--deep").Want(t, 0)
	p.Stop()
}
