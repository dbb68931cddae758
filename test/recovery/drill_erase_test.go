package recovery

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/klauspost/compress/s2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/maintenance"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/storage/erasure"
	"github.com/rocketcycle/rocketcycle/internal/storage/history"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// personal marks a person's data. It is in keys, fields and a unique value.
const personal = "zebulon"

// hasPersonal reports whether raw contains the text, also within S2 blocks at any depth of a message.
func hasPersonal(raw []byte) bool {
	if bytes.Contains(raw, []byte(personal)) {
		return true
	}
	if n, err := s2.DecodedLen(raw); err == nil && n < 16<<20 {
		if plain, err := s2.Decode(nil, raw); err == nil && bytes.Contains(plain, []byte(personal)) {
			return true
		}
	}
	for rest := raw; len(rest) > 0; {
		_, kind, n := protowire.ConsumeField(rest)
		if n < 0 {
			break
		}
		if _, _, tag := protowire.ConsumeTag(rest); kind == protowire.BytesType {
			if field, _ := protowire.ConsumeBytes(rest[tag:]); hasPersonal(field) {
				return true
			}
		}
		rest = rest[n:]
	}
	return false
}

// topicsWithPersonal returns the topics that contain the text, as "concern.kind".
func (d *drill) topicsWithPersonal(admin *kafka.Admin) []string {
	d.T.Helper()
	var tps []logrecord.TopicPartition
	for topic, n := range d.Topics() {
		for i := range int32(n) {
			tps = append(tps, logrecord.TopicPartition{Topic: topic, Partition: i})
		}
	}
	from, err := admin.LowWatermarks(d.T.Context(), tps)
	if err != nil {
		d.T.Fatal(err)
	}
	until, err := admin.EndOffsets(d.T.Context(), tps)
	if err != nil {
		d.T.Fatal(err)
	}
	found := map[string]bool{}
	err = d.KafkaConfig().Live(d.T.Context(), from, until, func(records []logrecord.Record) error {
		for _, r := range records { // the reader has split aggregated records
			if hasPersonal(r.Key) || hasPersonal(r.Value) ||
				slices.ContainsFunc(r.Headers, func(h logrecord.Header) bool { return hasPersonal(h.Value) }) {
				_, _, concern, kind, _, _ := topology.ParseTopic(r.Topic)
				found[concern+"."+string(kind)] = true
			}
		}
		return nil
	})
	if err != nil {
		d.T.Fatal(err)
	}
	return slices.Sorted(maps.Keys(found))
}

// tablesWithPersonal returns the tables that contain the text.
func (d *drill) tablesWithPersonal() (found []string) {
	d.T.Helper()
	tables, err := programtest.Value[[]string](d.Platform,
		"SELECT array_agg(tablename::text ORDER BY tablename) FROM pg_tables WHERE schemaname = 'public'")
	if err != nil {
		d.T.Fatal(err)
	}
	for _, table := range tables {
		rows, done, err := d.Query("SELECT * FROM " + pgx.Identifier{table}.Sanitize())
		if err != nil {
			d.T.Fatal(err)
		}
		has := false
		for rows.Next() {
			for i, column := range rows.RawValues() {
				has = has || hasPersonal(column)
				if rows.FieldDescriptions()[i].Name == "records" {
					entries, err := history.Unpack(column)
					if err != nil {
						d.T.Fatalf("%s: %v", table, err)
					}
					has = has || hasPersonal(entries)
				}
			}
		}
		done()
		if rows.Err() != nil {
			d.T.Fatal(rows.Err())
		}
		if has {
			found = append(found, table)
		}
	}
	return found
}

// runLater runs a processor and a storage worker in this process, with a clock that is ahead by the duration
// in ahead. It returns a function that stops them.
func (d *drill) runLater(ahead *atomic.Int64) (stop func()) {
	d.T.Helper()
	app := node.Application(platform.Application{
		Name: "rpg",
		Concerns: []platform.Concern{
			rpgv1.NewPlayer(logic.Player{}),
			rpgv1.NewCharacter(logic.Character{}),
			rpgv1.NewOffer(logic.Offer{}),
		},
		ConfigConcerns: []rkcyimpl.ConfigConcern{rpgv1.NewLimitsConfig(logic.ValidateLimits)},
	})
	env := []string{platformfile.EnvKafkaBootstrap + "=" + d.Kafka, platformfile.EnvPostgresDSN + "=" + d.DSN}
	file, err := platformfile.Load(d.File, platformfile.FromEnvironment(env)...)
	if err != nil {
		d.T.Fatal(err)
	}
	n, err := node.New(node.Config{
		Application: app, Platform: app.Complete(file), Roles: node.Roles{Processor: true, Storage: true},
		Now: func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) },
	})
	if err != nil {
		d.T.Fatal(err)
	}
	ctx, cancel := context.WithCancel(d.T.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := n.Run(ctx); err != nil {
			d.T.Error(err)
		}
	}()
	stop = func() { cancel(); <-done }
	d.T.Cleanup(stop)
	select {
	case <-n.Ready():
	case <-done:
		d.T.FailNow()
	}
	return stop
}

// erased is the output of "instance erase --json".
type erased struct {
	ID           string    `json:"id"`
	Deadline     time.Time `json:"deadline"`
	Transactions int       `json:"transactions"`
	Responses    int       `json:"responses"`
}

func (d *drill) erase(args ...string) (out erased) {
	d.T.Helper()
	r := d.Command(append([]string{"instance", "erase", "--reason", "ticket 4711", "--json"}, args...)...).Want(d.T, 0)
	if err := json.Unmarshal([]byte(r.Stdout), &out); err != nil {
		d.T.Fatal(err)
	}
	return out
}

// After an erasure, a person's data is in no table or topic at the stated time, although the platform
// is idle. Retries do not run again, and everybody else's data survives.
func TestDrillErase(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	direct, err := os.ReadFile(d.File)
	if err != nil {
		t.Fatal(err)
	}
	d.WriteFile(string(direct) + "\nrouting: log\n") // so that the data reaches the process topics too
	d.Command("platform", "update").Want(t, 0)
	admin, err := kafka.NewAdmin(d.KafkaConfig())
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c := p.Client()

	// The person has a player with two characters, and a third character belongs to a player who stays.
	player, characters := personal+"-p", []string{personal + "-1", personal + "-2", personal + "-3"}
	must(audit.Call(t.Context(), c.CreatePlayer, &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: player, Username: personal}}))
	for i, owner := range []string{player, player, "owner0"} {
		must(audit.Call(t.Context(), c.CreateCharacter, &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
			Id: characters[i], PlayerId: owner, Fullname: "Sir " + personal, Currency: &rpgv1.Currency{Gold: 100},
		}}))
	}
	// The person pays a character that stays. A retry of that trade must never pay again.
	must(audit.Call(t.Context(), c.CreateCharacter, &rpgv1.CreateCharacterRequest{
		Character: &rpgv1.Character{Id: "partner", PlayerId: "owner0", Fullname: "partner"},
	}))
	payment, keys := &pair{payer: characters[0], payee: "partner"}, []string{uuid.NewString(), uuid.Must(uuid.NewV7()).String()}
	for _, key := range slices.Concat(keys, keys) {
		must(nil, payment.send(t.Context(), c, key))
	}
	if _, err := c.Trade(metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", "overdrawn"),
		programtest.Trade{LHS: characters[1], RHS: "partner", Gold: 1000}.Request()); err == nil {
		t.Fatal("a character was overdrawn")
	}
	testkit.Eventually(t, "the scan finds the text in the tables", func() error {
		want := []string{"character", "character_by_player_id", "player", "player_username", "rkcy_outcome"}
		if got := d.tablesWithPersonal(); !slices.Equal(got, want) {
			return fmt.Errorf("it is in %v, want %v", got, want)
		}
		return nil
	})

	d.Command("instance", "erase", "player", player, "--reason", "ticket 4711").Want(t, exitRefused, "still exists")
	for _, id := range characters {
		must(audit.Call(t.Context(), c.DeleteCharacter, &rpgv1.DeleteCharacterRequest{Id: id}))
	}
	must(audit.Call(t.Context(), c.DeletePlayer, &rpgv1.DeletePlayerRequest{Id: player}))
	found := d.topicsWithPersonal(admin)
	for _, want := range []string{
		".journal", ".state", "character.process", "character.storage", "player.storage", "player_username.storage",
		"platform.response",
	} {
		if !slices.ContainsFunc(found, func(topic string) bool { return strings.HasSuffix(topic, want) }) {
			t.Fatalf("the scan finds the text in %v, but not in %s", found, want)
		}
	}

	// An unlimited retention and a reader that holds records back are refused.
	file, err := os.ReadFile(d.File)
	must(nil, err)
	d.WriteFile(strings.Replace(string(file), "- name: character\n", "- name: character\n    retention: {storage: forever}\n", 1))
	d.Command("platform", "update").Want(t, 0)
	d.Command("instance", "erase", "player", player, "--reason", "ticket 4711").Want(t, exitRefused, "kept forever", "platform update")
	d.WriteFile(string(file))
	d.Command("platform", "update").Want(t, 0)
	d.Command("platform", "pause", "--target", "main", "--reason", "drill").Want(t, 0)
	testkit.Eventually(t, "the paused target holds records back", func() error {
		d.ledger.trade(p)
		if r := d.Command("instance", "erase", "player", player, "--dry-run", "--wait", "1s"); r.Code != exitRefused ||
			!strings.Contains(r.Stderr, "held back for storage target main") {
			return fmt.Errorf("exit code %d: %s", r.Code, r.Stderr)
		}
		return nil
	})
	d.Command("platform", "resume", "--target", "main", "--reason", "drill").Want(t, 0)

	d.Command(append([]string{"instance", "erase", "--dry-run", "character"}, characters...)...).Want(t, 0, "nothing was changed")
	if got := d.erase(append([]string{"character"}, characters...)...); got.Transactions == 0 || got.Responses < 3 {
		t.Errorf("erased %+v, want transactions and at least 3 responses", got)
	}
	last := d.erase("player", player)
	if wait := time.Until(last.Deadline); wait < 7*24*time.Hour || wait > 8*24*time.Hour {
		t.Errorf("the deadline is in %v, want 7 to 8 days", wait)
	}
	if got := d.tablesWithPersonal(); len(got) > 0 {
		t.Errorf("directly after the erasure, the text is in the tables %v", got)
	}
	d.Command("instance", "erase", "--check", last.ID).Want(t, exitRefused, "pending", "not complete yet")
	d.Command("txn", "list", "--ended", "--request", "CreatePlayer").Want(t, 0)

	// A new process has no idempotency records in memory. The retries repeat the keys of the instances, so erase again.
	p.Stop()
	p = d.Start()
	for _, key := range keys {
		if err := payment.send(t.Context(), p.Client(), key); status.Code(err) != codes.FailedPrecondition ||
			!strings.Contains(err.Error(), "has been erased") {
			t.Errorf("a retry after the erasure returned %v, want an erased response", err)
		}
	}
	d.ledger.retryFirst(p)
	last = d.erase("character", characters[0])
	p.Stop()

	// Let the time until the deadline pass on an idle platform.
	state, err := registry.Read(t.Context(), d.KafkaConfig(), d.Names())
	must(nil, err)
	target, err := pg.Open(pg.Config{DSN: d.DSN})
	must(nil, err)
	defer target.Close()
	check := func() (remaining []string) {
		report, err := erasure.Check(t.Context(), erasure.Config{
			Log: d.KafkaConfig(), Names: d.Names(), Targets: map[string]*pg.Target{"main": target},
			Now: func() time.Time { return last.Deadline.Add(time.Second) },
		}, last.ID)
		must(nil, err)
		for _, s := range report.Stores {
			if s.State != erasure.Gone {
				remaining = append(remaining, fmt.Sprint(s.Name, " is ", s.State))
			}
		}
		return remaining
	}
	if got := check(); !slices.Contains(got, "idempotency records in main is overdue") ||
		!slices.Contains(got, "topic "+d.Names().StateTopic("player")+" is overdue") {
		t.Errorf("without maintenance, the check finds only %v", got)
	}
	must(target.Pool().Exec(t.Context(), "UPDATE rkcy_outcome SET written = written - $1::interval", time.Until(last.Deadline)))
	var ahead atomic.Int64
	stop := d.runLater(&ahead)
	ahead.Store(int64(engine.SnapshotInterval + time.Minute))
	janitor := maintenance.New(maintenance.Config{
		Log: d.KafkaConfig(), Router: topology.NewRouter(state.Current.GetConfig()),
		Checkpoints: &processor.Checkpoints{}, Logger: d.KafkaConfig().Logger,
	}, admin)
	testkit.Eventually(t, "the platform topic is compacted", func() error {
		if done, err := registry.Compact(t.Context(), d.KafkaConfig(), d.Names(), 1000, last.Deadline); !done {
			return fmt.Errorf("no snapshot (%w)", err)
		}
		return nil
	})
	testkit.Eventually(t, "the erasure is complete", func() error {
		janitor.TrimTopics(t.Context(), last.Deadline)
		if err := janitor.TrimJournals(t.Context()); err != nil {
			return err
		}
		if remaining := check(); len(remaining) > 0 {
			return fmt.Errorf("%v", remaining)
		}
		return nil
	})
	if topics, tables := d.topicsWithPersonal(admin), d.tablesWithPersonal(); len(topics)+len(tables) > 0 {
		t.Errorf("the erasure is complete, but the text is in the topics %v and the tables %v", topics, tables)
	}
	stop()

	// A new owner takes over from the emptied topics.
	p = d.Start()
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	if partner, err := audit.Call(t.Context(), p.Client().ReadCharacter,
		&rpgv1.ReadCharacterRequest{Id: "partner"}); partner.GetCurrency().GetGold() != 2 {
		t.Errorf("the partner is %v (%v), want 2 gold", partner, err)
	}
	if r := d.Command("platform", "show", "--audit").Want(t, 0, "ticket 4711"); strings.Contains(r.Stdout, personal) {
		t.Errorf("the audit log has the text:\n%s", r.Stdout)
	}
	p.Stop()
}

// A restore names the erasures that it undoes, and the status fails until they are settled.
func TestDrillRestoreAfterErase(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	dir := d.Backup()
	id := d.erase("player", "nobody").ID
	p.Stop()
	d.LoseDatabase()
	d.Command("db", "restore", dir, "--json").Want(t, 0, "brings back erased data", id)
	p = d.Start()
	d.AwaitRed("recover --settle erasure-" + id)
	p.Stop()
}

// A recovery keeps an erasure that its database has been through. It undoes another only on request, and the status
// fails until that one has been repeated.
func TestDrillRecoverAfterErase(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	c := p.Client()
	if _, err := audit.Call(t.Context(), c.CreatePlayer,
		&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: personal, Username: personal}}); err != nil {
		t.Fatal(err)
	}
	erasePerson := func(c rpgv1.RpgServiceClient) string {
		t.Helper()
		if _, err := audit.Call(t.Context(), c.DeletePlayer, &rpgv1.DeletePlayerRequest{Id: personal}); err != nil {
			t.Fatal(err)
		}
		return d.erase("player", personal).ID
	}
	kept := d.erase("player", "nobody").ID
	dir, until := d.Backup(), recoveryPoint()
	undone := erasePerson(c)
	p.Stop()
	d.LoseDatabase()

	d.TryRecover("--backup", dir, "--until", until, "--yes").Want(t, exitRefused, undone, "--undo-erasures")
	wantEmpty(d.Platform)
	r := d.RunRecover("--backup", dir, "--until", until, "--undo-erasures", "--yes").Want(t, 0, "obligation erasure-"+undone)
	if strings.Contains(r.Stdout, kept) {
		t.Errorf("the recovery reports an erasure that the backup has been through:\n%s", r.Stdout)
	}
	p = d.Start()
	d.Command("platform", "show", "--audit", "--json").Want(t, 0, kept, undone)
	d.WantRed("recover --settle erasure-" + undone)
	d.Command("instance", "erase", "--check", undone).Want(t, exitRefused, "brings back erased data")

	again := erasePerson(p.Client())
	d.Command("log", "recover", "--settle", "erasure-"+undone, "--reason", "ticket 4711").Want(t, 0)
	if r := d.Command("status"); strings.Contains(r.Stdout+r.Stderr, "erased data") {
		t.Errorf("the status reports an obligation that is settled:\n%s%s", r.Stdout, r.Stderr)
	}
	d.Command("instance", "erase", "--check", again).Want(t, exitRefused, "not complete yet")
	if got := d.tablesWithPersonal(); len(got) > 0 {
		t.Errorf("the text is in the tables %v", got)
	}
	p.Stop()
}
