package recovery

import (
	"fmt"
	"maps"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/encoding/protojson"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// balance holds a character's two currencies.
type balance struct{ gold, faction int64 }

func balanceOf(c *rpgv1.Currency) balance { return balance{c.GetGold(), c.GetFaction_0()} }

// row is a character's state in the database.
type row struct {
	balance
	version uint64
}

// verify checks the invariants that must hold after a workload, whichever processes were killed:
//
//   - The change feed contains each acknowledged trade once, each unknown one at most
//     once, no failed one, and nothing else.
//   - Each trade consists of two balancing changes, which match its response.
//   - A model of the balances, the feed, reads through every edge and the database agree.
//   - No locks remain.
//
// At least want trades must have succeeded.
func (w *workload) verify(s *programtest.Platform, want int, readers ...rpgv1.RpgServiceClient) {
	t := w.t
	t.Helper()
	// Wait first: changes are written after the responses, and trades with an unknown outcome may
	// still be running.
	programtest.AwaitIdle(s)
	f := readFeed(s)
	committed := w.committed(f)
	model := map[string]balance{}
	for _, id := range w.ids {
		model[id] = balance{purse, purse}
	}
	counts := map[outcome]int{}
	applied := 0
	for i, o := range w.ops {
		counts[o.outcome]++
		changes, found := committed[o.Trade]
		delete(committed, o.Trade)
		switch {
		case o.outcome == ok && !found:
			t.Errorf("trade %d %+v was acknowledged and is lost", i, o.Trade)
		case o.outcome == failed && found:
			t.Errorf("trade %d %+v was refused (%v) but took effect", i, o.Trade, o.err)
		case o.outcome == notTried:
			t.Errorf("trade %d was not tried", i)
		case o.outcome == unknown && found:
			applied++
		}
		if !found {
			continue
		}
		if o.outcome == ok {
			for side, c := range map[string]*rpgv1.Character{o.LHS: o.answer.GetLhs(), o.RHS: o.answer.GetRhs()} {
				if got, want := balanceOf(c.GetCurrency()), balanceOf(changes[side].after); got != want {
					t.Errorf("trade %d: the answer says that %s has %v, the feed %v", i, side, got, want)
				}
			}
		}
		l, r := model[o.LHS], model[o.RHS]
		model[o.LHS] = balance{l.gold - o.Gold, l.faction + o.Faction}
		model[o.RHS] = balance{r.gold + o.Gold, r.faction - o.Faction}
	}
	for extra := range committed {
		t.Errorf("the feed has a trade that no client sent: %+v", extra)
	}
	t.Logf("%d trades acknowledged, %d refused, %d unknown, of which %d took effect", counts[ok], counts[failed], counts[unknown], applied)
	if counts[ok] < want {
		t.Errorf("%d trades succeeded, want at least %d", counts[ok], want)
	}
	if counts[failed] == 0 {
		t.Error("no trade was refused: overdrafts were not tried")
	}

	rows := map[string]row{}
	var total balance
	for _, id := range w.ids {
		last := f.last[id]
		if got := balanceOf(last.after); got != model[id] {
			t.Errorf("%s has %v in the feed, the model %v", id, got, model[id])
		}
		rows[id] = row{model[id], last.version}
		total.gold += last.after.GetGold()
		total.faction += last.after.GetFaction_0()
		for i, c := range readers {
			read, err := c.ReadCharacter(t.Context(), &rpgv1.ReadCharacterRequest{Id: id})
			if err != nil {
				t.Fatalf("edge %d: read %s: %v", i, id, err)
			}
			if got := balanceOf(read.GetCurrency()); got != model[id] {
				t.Errorf("edge %d: %s has %v, the model %v", i, id, got, model[id])
			}
		}
	}
	n := int64(len(w.ids)) * purse
	if want := (balance{n, n}); total != want {
		t.Errorf("all characters together have %v, want %v", total, want)
	}
	testkit.Eventually(t, "the database matches the model", func() error {
		got, err := storedCharacters(s)
		if err == nil && !maps.Equal(got, rows) {
			err = fmt.Errorf("%d of %d rows differ, e.g. %s", differences(got, rows), len(rows), example(got, rows))
		}
		return err
	})
}

// committed returns the trades in the feed, each with its changes by character.
func (w *workload) committed(f *feed) map[programtest.Trade]map[string]change {
	w.t.Helper()
	out := map[programtest.Trade]map[string]change{}
	for id, changes := range f.byTxn {
		if len(changes) == 1 && changes[0].version == 1 {
			continue // this transaction created a character and is not a trade
		}
		if len(changes) != 2 || changes[0].key == changes[1].key {
			w.t.Errorf("transaction %v has made %d changes, want one of each of two characters: %v", id, len(changes), changes)
			continue
		}
		l, r := changes[0], changes[1]
		gold, faction := l.before.GetGold()-l.after.GetGold(), l.after.GetFaction_0()-l.before.GetFaction_0()
		if gold < 0 || faction < 0 {
			l, r = r, l
			gold, faction = -gold, -faction
		}
		if r.after.GetGold()-r.before.GetGold() != gold || r.before.GetFaction_0()-r.after.GetFaction_0() != faction {
			w.t.Errorf("transaction %v credited a different amount than it debited: %v", id, changes)
		}
		key := programtest.Trade{LHS: l.key, RHS: r.key, Gold: gold, Faction: faction}
		if out[key] != nil {
			w.t.Errorf("trade %+v took effect more than once", key)
		}
		out[key] = map[string]change{l.key: l, r.key: r}
	}
	return out
}

// storedCharacters returns the rows of all characters.
func storedCharacters(s *programtest.Platform) (map[string]row, error) {
	rows, done, err := s.Query(`SELECT id, currency, rkcy_version FROM "character"`)
	defer done()
	if err != nil {
		return nil, err
	}
	out := map[string]row{}
	var id string
	var currency []byte
	var version int64
	_, err = pgx.ForEachRow(rows, []any{&id, &currency, &version}, func() error {
		c := &rpgv1.Currency{}
		if err := protojson.Unmarshal(currency, c); err != nil {
			return err
		}
		out[id] = row{balanceOf(c), uint64(version)}
		return nil
	})
	return out, err
}

func differences(a, b map[string]row) int {
	n := 0
	for id := range b {
		if a[id] != b[id] {
			n++
		}
	}
	return n
}

func example(a, b map[string]row) string {
	for id := range b {
		if a[id] != b[id] {
			return fmt.Sprintf("%s: %v, want %v", id, a[id], b[id])
		}
	}
	return fmt.Sprintf("%d rows, want %d", len(a), len(b))
}
