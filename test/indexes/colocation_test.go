package indexes

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/realm"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
)

// openPurse creates a purse with a generated key in the realm that its request names as the id.
func openPurse() txn.Function {
	return txn.NewFunction("openPurse", func(tx txn.Tx, in *realm.Purse) (*realm.Purse, error) {
		key := realm.PurseKey{Realm: in.GetId(), Id: tx.NewKey()}
		return realm.Purses(tx).Create(&realm.Purse{Id: key.String(), Owner: in.GetOwner()}).Get()
	})
}

// donate moves one gold from the first key in its request to the second. It counts the transfer in the first
// purse's realm, and returns that realm's purses, the richest first.
func donate() txn.Function {
	return txn.NewFunction("donate", func(tx txn.Tx, in *rkcyv1.IndexKeys) (*structpb.Value, error) {
		from, err1 := realm.ParsePurseKey(in.GetKeys()[0])
		to, err2 := realm.ParsePurseKey(in.GetKeys()[1])
		payer, err3 := realm.Purses(tx).Read(from).Get()
		payee, err4 := realm.Purses(tx).Read(to).Get()
		home, err5 := realm.Realms(tx).Read(from.Realm).Get()
		if err := errors.Join(err1, err2, err3, err4, err5); err != nil {
			return nil, err
		}
		realm.Purses(tx).Update(&realm.Purse{Id: payer.GetId(), Gold: payer.GetGold() - 1}, "gold")
		realm.Purses(tx).Update(&realm.Purse{Id: payee.GetId(), Gold: payee.GetGold() + 1}, "gold")
		realm.Realms(tx).Update(&realm.Realm{Id: home.GetId(), Transfers: home.GetTransfers() + 1}, "transfers")
		richest, err := realm.Purses(tx).ByGold(from.Realm).First()
		return structpb.NewStringValue(richest.GetId()), err
	})
}

func realmApplication() platform.Application {
	app := platform.Application{
		Name:      "realms",
		Concerns:  []rkcyimpl.Concern{realm.NewRealm(nil), realm.NewPurse(nil), realm.NewGuild(nil)},
		Functions: []txn.Function{openPurse(), donate()},
	}
	sql := "-- +goose Up\n"
	for _, m := range node.Application(app).Mappings() {
		sql += pg.Schema(m)
	}
	app.Migrations = fstest.MapFS{"00001_tables.sql": {Data: []byte(sql)}}
	return app
}

// realmConcerns returns the Concerns of realmApplication, given the partition count of each.
func realmConcerns(realms, purses, guilds int32) []*platformv1.Concern {
	return []*platformv1.Concern{
		{Name: new("realm"), Partitions: &realms}, {Name: new("purse"), Partitions: &purses}, {Name: new("guild"), Partitions: &guilds},
	}
}

// runKeyed runs a step with an idempotency key.
func runKeyed(t *testing.T, runner txn.Runner, key string, step txn.Step) *txn.Result {
	t.Helper()
	ctx, err := txn.WithIdempotency(t.Context(), key, nil)
	if err != nil {
		t.Fatal(err)
	}
	result, err := runner.Run(ctx, step)
	if err != nil {
		t.Fatal(err)
	}
	return result
}

// footprint counts the traces of a transaction in the journals.
type footprint struct {
	// commits counts the journal records that mention the transaction.
	commits int
	// locks counts its locks, and messages its visits, markers and outcomes.
	locks, messages int
}

// footprintOf reads the journals of all Concerns.
func footprintOf(w *nodetest.Platform, id txn.ID) (f footprint) {
	w.T.Helper()
	state, err := registry.Read(w.T.Context(), w.Kafka, w.File.Names())
	w.Must(err)
	reader, err := kafka.NewReader(w.Kafka)
	w.Must(err)
	defer reader.Close()
	count := func(r logrecord.Record) error {
		c := &rkcyv1.Commit{}
		if !bytes.Contains(r.Value, id[:]) {
			return nil
		}
		if err := proto.Unmarshal(r.Value, c); err != nil {
			return err
		}
		f.commits++
		for _, s := range c.GetState() {
			if entry := (&rkcyv1.StateRecord{}); proto.Unmarshal(s.GetValue(), entry) == nil &&
				bytes.Equal(entry.GetLock().GetTxnId(), id[:]) {
				f.locks++
			}
		}
		for _, m := range c.GetMessages() {
			if bytes.Contains(m.GetValue(), id[:]) {
				f.messages++
			}
		}
		return nil
	}
	config := state.Current.GetConfig()
	for _, tp := range logrecord.Partitions(topology.NewNames(config).JournalTopic(), topology.JournalCount(config)) {
		_, err := reader.ReadTo(w.T.Context(), tp, 0, count)
		w.Must(err)
	}
	return f
}

// With two active processors, a transaction within a realm is one commit, although it has an idempotency key, uses two
// Concerns and maintains an index. Its record is found again after a repartitioning and in a new log.
func TestTransactionWithinARealmStaysOnOneWorker(t *testing.T) {
	if testing.Short() {
		t.Skip("repartitions and recovers a platform")
	}
	app := realmApplication()
	w := nodetest.NewPlatform(t, app, realmConcerns(2, 2, 2)...)
	w.File.ActiveProcessors = new("2")
	w.WantError(w.Publish(app), "these have no partition key: purse_email, purse_by_sponsor.")
	w.File.WithoutPartitionKey = []string{"purse_email", "purse_by_sponsor"}
	w.Must(w.Publish(app))
	p, other := w.Start(app, node.AllRoles()), w.Start(app, node.Roles{Processor: true})

	purses := map[string][]string{}
	for _, name := range []string{"1", "2"} {
		runKeyed(t, p, "realm "+name, realm.RealmCreate(&realm.Realm{Id: name}).Step)
		for _, owner := range []string{"ann", "bob"} {
			opened := &realm.Purse{}
			w.Must(proto.Unmarshal(runKeyed(t, p, name+owner,
				txn.Invoke[*realm.Purse](openPurse(), &realm.Purse{Id: name, Owner: owner}).Step).Value, opened))
			purses[name] = append(purses[name], opened.GetId())
		}
	}
	steps, ids, transfers := map[string]txn.Step{}, map[string]txn.ID{}, map[string]int64{}
	transfer := func(tag, from, to string) footprint {
		key := "{" + tag + "}" + txn.NewID().String()
		steps[key] = txn.Invoke[*structpb.Value](donate(), &rkcyv1.IndexKeys{Keys: []string{purses[from][0], purses[to][1]}}).Step
		ids[key] = runKeyed(t, p, key, steps[key]).ID
		transfers[from]++
		return footprintOf(w, ids[key])
	}
	// Partitions may still be moving, and a cache miss takes another commit. The locks of the first and the last transfer
	// prove that the realms are on different workers.
	for end := time.Now().Add(2 * time.Minute); ; {
		before, one, two, misplaced, after := transfer("1", "1", "2"), transfer("1", "1", "1"), transfer("2", "2", "2"),
			transfer("2", "1", "1"), transfer("2", "2", "1")
		if local := (footprint{commits: 1}); before.locks > 0 && one == local && two == local && misplaced.messages > 0 && after.locks > 0 {
			break
		}
		if time.Now().After(end) {
			t.Fatalf("within a realm: %+v and %+v; with the tag of the other realm: %+v; across realms: %+v and %+v",
				one, two, misplaced, before, after)
		}
	}

	checkRetries := func() {
		t.Helper()
		for key, step := range steps {
			if r := runKeyed(t, p, key, step); !r.Repeated || r.ID != ids[key] {
				t.Errorf("the retry of %s got %+v, want the result of %v", key, r, ids[key])
			}
		}
		for name, want := range transfers {
			got, err := txn.Do(t.Context(), p, realm.RealmRead(name))
			if err != nil || got.GetTransfers() != want {
				t.Errorf("realm %s has had %d transfers, %v; want %d", name, got.GetTransfers(), err, want)
			}
		}
	}
	w.File = w.File.Clone()
	w.File.Concerns = realmConcerns(3, 3, 3)
	w.Command(app, "platform", "update")
	checkRetries()
	transfer("2", "2", "1")
	w.Command(app, "db", "backup", t.TempDir()) // waits until the database has every transaction
	w.Command(app, "db", "verify")
	other.Stop()
	p.Stop()

	// A new log may have other partition keys.
	app.Concerns[0].PartitionKey = 0
	w.File.WithoutPartitionKey = append(w.File.WithoutPartitionKey, "realm")
	w.Command(app, "log", "recover", "--yes", "--accept-loss")
	p = w.Start(app, node.AllRoles())
	checkRetries()
	_, err := txn.Do(t.Context(), p, txn.Invoke[*realm.Purse](openPurse(), &realm.Purse{Id: "2", Owner: "ann"}))
	if txn.CodeOf(err) != errcode.AlreadyExists {
		t.Errorf("a second purse of one owner in a realm: got %v, want ALREADY_EXISTS", err)
	}
}

func TestPublishedPartitionKeysAreBinding(t *testing.T) {
	app := realmApplication()
	w := nodetest.NewPlatform(t, app, realmConcerns(2, 2, 2)...)
	for _, c := range []struct {
		change func(*rkcyimpl.Concern)
		want   string
	}{
		{func(d *rkcyimpl.Concern) { d.PartitionKey = 0 }, "purse cannot be changed from part 1 of the key to none"},
		{func(d *rkcyimpl.Concern) { d.PartitionKey = rkcyimpl.WholeKey },
			"purse cannot be changed from part 1 of the key to the whole key"},
		{func(d *rkcyimpl.Concern) { d.Indexes[1].PartitionKey = 1 },
			"purse_by_owner cannot be changed from part 2 of the key to part 1 of the key"},
		{func(d *rkcyimpl.Concern) { d.Unique[0].PartitionKey = 1 }, "purse_email cannot be changed from none to part 1 of the key"},
	} {
		changed := realmApplication()
		c.change(&changed.Concerns[1])
		w.WantError(w.Publish(changed), c.want)
		_, err := w.TryStart(changed, node.AllRoles())
		w.WantError(err, c.want)
	}

	w.File.Concerns = realmConcerns(2, 2, 3)
	w.WantError(w.Publish(app), "realm has a partition key and 2 partitions, but guild has 3, and guild_ruler has 3")
	w.File.Concerns = realmConcerns(2, 2, 2)

	// A dropped index keeps its published partition key.
	app.Concerns[1].Indexes = app.Concerns[1].Indexes[1:]
	w.Must(w.Publish(app))
	state, err := registry.Read(t.Context(), w.Kafka, w.File.Names())
	w.Must(err)
	w.Must(node.Fits(node.Application(app), state.Current.GetConfig()))
	var got []string
	for _, c := range state.Current.GetConfig().GetConcerns() {
		got = append(got, fmt.Sprint(c.GetName(), " ", c.GetPartitionKey()))
	}
	const want = "realm -1, purse 1, guild 2, purse_email 0, purse_owner 1, purse_by_gold 1, purse_by_owner 2, " +
		"purse_by_sponsor 0, guild_ruler -1"
	if text := strings.Join(got, ", "); text != want {
		t.Errorf("the published partition keys are\n%s, want\n%s", text, want)
	}
}
