package pg

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// noise returns text that PostgreSQL cannot compress.
func noise(seed uint64, size int) string {
	r, text := rand.New(rand.NewPCG(seed, 1)), make([]byte, size)
	for i := range text {
		text[i] = byte('a' + r.IntN(26))
	}
	return string(text)
}

// document returns an instance with a counter, and with a text and a list of the given contents.
func document(k storagetest.Kind, key string, counter int64, text string, words ...string) proto.Message {
	m := k.Thing(key, map[string]any{"big": counter})
	fields := m.ProtoReflect().Descriptor().Fields()
	if text != "" {
		m.ProtoReflect().Set(fields.ByName("maybe_text"), protoreflect.ValueOfString(text))
	}
	for _, word := range words {
		m.ProtoReflect().Mutable(fields.ByName("words")).List().Append(protoreflect.ValueOfString(word))
	}
	return m
}

func wantStored(t *testing.T, target *Target, concern string, c *rkcyv1.Change) {
	t.Helper()
	found, err := target.Load(t.Context(), concern, []string{c.GetKey()})
	if got := found[c.GetKey()]; err != nil || got.GetVersion() != c.GetAfter().GetVersion() ||
		string(got.GetValue()) != string(c.GetAfter().GetValue()) {
		t.Fatalf("%s has version %d with %d bytes (%v), which is not the written version %d with %d bytes", c.GetKey(),
			got.GetVersion(), len(got.GetValue()), err, c.GetAfter().GetVersion(), len(c.GetAfter().GetValue()))
	}
}

// chunksOf identifies the values that PostgreSQL stores outside of a table's rows. Writing one again gives it a new ID.
func chunksOf(t *testing.T, target *Target, table string) []string {
	t.Helper()
	toast := query[string](t, target, "SELECT reltoastrelid::regclass::text FROM pg_class WHERE oid = '"+table+"'::regclass")
	return strings.Fields(rowsOf(t, target, "SELECT DISTINCT chunk_id FROM "+toast))
}

// wantRewritten applies a batch, and checks how many large values that has stored.
func wantRewritten(t *testing.T, target *Target, table string, want int, c *rkcyv1.Change) {
	t.Helper()
	before := strings.Join(chunksOf(t, target, table), "")
	writeChanges(t, target, batch(table, c))
	wantStored(t, target, table, c)
	got := 0
	for _, id := range chunksOf(t, target, table) {
		if !strings.Contains(before, id) {
			got++
		}
	}
	if got != want {
		t.Errorf("version %d has stored %d large values, want %d", c.GetAfter().GetVersion(), got, want)
	}
}

func TestOnlyChangedColumnsOfLargeRowsAreWritten(t *testing.T) {
	k := storagetest.NewKind()
	target := ready(t, storagetest.Mappings(k))
	a, b, c := noise(1, 100_000), noise(2, 100_000), noise(3, 100_000)
	for i, step := range []struct {
		text, word string
		stored     int
	}{{a, b, 2}, {a, b, 0}, {c, b, 1}, {c, a, 1}, {"", a, 0}, {c, a, 1}, {"", "", 0}, {c, a, 2}, {c, a, 0}} {
		change := storagetest.Put(document(k, "doc", int64(i), step.text, step.word), uint64(i+1))
		wantRewritten(t, target, storagetest.First, step.stored, change)
	}
}

// Each event leaves the row with another text than the writer has stored last. The next change has that earlier text.
func TestLargeRowIsWrittenWholeWhenItMayDiffer(t *testing.T) {
	k, fresh := storagetest.NewKind(), sharedDatabase(t)
	m := k.Mapping("doc", "doc")
	text, other := noise(1, 10_000), noise(2, 10_000)
	change := func(version uint64, text string) *rkcyv1.Change {
		return storagetest.Put(document(k, "doc", int64(version), text, other), version)
	}
	sql := func(script string) func(*testing.T, *Target) {
		return func(t *testing.T, target *Target) { execute(t, target.cfg.DSN, script) }
	}
	for name, event := range map[string]func(*testing.T, *Target){
		"edit":            sql("UPDATE doc SET maybe_text = 'edited'"),
		"lost row":        sql("DELETE FROM doc"),
		"conversion":      sql("ALTER TABLE doc ALTER maybe_text TYPE text USING upper(maybe_text)"),
		"replaced column": sql("ALTER TABLE doc DROP maybe_text; ALTER TABLE doc ADD maybe_text text"),
		"exchanged columns": sql(`ALTER TABLE doc RENAME maybe_text TO x; ALTER TABLE doc RENAME "left" TO maybe_text;
			ALTER TABLE doc RENAME x TO "left"`),
		"another writer": func(t *testing.T, target *Target) {
			writeChanges(t, open(t, target.cfg), batch("doc", change(2, other)))
		},
		"deletion": func(t *testing.T, target *Target) { writeChanges(t, target, remove(m, "doc")) },
		"rejected change": func(t *testing.T, target *Target) {
			writeChanges(t, target, batch("doc", change(2, other)))
			execute(t, target.cfg.DSN, "ALTER TABLE doc ADD CONSTRAINT early CHECK (big < 3)")
			at, err := target.Position(t.Context())
			if err == nil {
				err = target.Apply(t.Context(), update(at.CutNumber, "doc", change(3, text)))
			}
			if err != nil {
				t.Fatal(err)
			}
			execute(t, target.cfg.DSN, "ALTER TABLE doc DROP CONSTRAINT early")
		},
		"failed update": func(t *testing.T, target *Target) {
			writeChanges(t, target, batch("doc", change(2, other)))
			if err := target.Apply(t.Context(), update(1<<40, "doc", change(3, text))); err == nil {
				t.Fatal("an update from another position has succeeded")
			}
		},
		"trigger": func(t *testing.T, target *Target) {
			execute(t, target.cfg.DSN, `CREATE FUNCTION shout() RETURNS trigger LANGUAGE plpgsql AS $$
				BEGIN IF NEW.big = 2 THEN NEW.maybe_text = upper(NEW.maybe_text); END IF; RETURN NEW; END $$;
				CREATE TRIGGER shout BEFORE UPDATE ON doc FOR EACH ROW EXECUTE FUNCTION shout()`)
			writeChanges(t, target, batch("doc", change(2, text)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			target := fresh(t, Schema(m), m)
			writeChanges(t, target, batch("doc", change(1, text)))
			event(t, target)
			writeChanges(t, target, batch("doc", change(4, text)))
			wantStored(t, target, "doc", change(4, text))
		})
	}
}

func TestLargeRowsOfImportedTable(t *testing.T) {
	m := existing(t, "page", "book integer key", "name text key", "views integer", "body character varying null", "data jsonb")
	target := sharedDatabase(t)(t, `CREATE TABLE page (book int, name text, views int NOT NULL, body varchar, data jsonb NOT NULL,
		note text, PRIMARY KEY (book, name))`, m)
	body, data := noise(1, 10_000), `"`+noise(2, 10_000)+`"`
	change := func(version uint64, body string) *rkcyv1.Change {
		c := put(t, m, 0, "7", "a/b", int(version), body, data).Changes[0]
		c.After.Version = version
		return c
	}
	wantRewritten(t, target, "page", 2, change(1, body))
	wantRewritten(t, target, "page", 0, change(2, body))
	execute(t, target.cfg.DSN, "UPDATE page SET note = 'of another program'")
	wantRewritten(t, target, "page", 2, change(3, body))
	wantRewritten(t, target, "page", 1, change(4, body+"!"))
	wantTable(t, target, "SELECT note FROM page", `("of another program")`)
}

// Two writers take turns at random, and fields often return to earlier values.
func TestRandomChangesOfLargeRows(t *testing.T) {
	k, r := storagetest.NewKind(), rand.New(rand.NewPCG(1, 2))
	first := ready(t, []rkcyimpl.Mapping{k.Mapping("doc", "doc")})
	writers, writer := []*Target{first, open(t, first.cfg)}, 0
	texts := []string{"", "short", noise(1, 3000), noise(1, 3000), noise(2, 3000)}
	for version := uint64(1); version <= 60; version++ {
		var changes []*rkcyv1.Change
		for _, i := range r.Perm(4)[:3] {
			c := storagetest.Put(document(k, fmt.Sprint(i), int64(version), texts[r.IntN(5)], texts[r.IntN(5)], "end"), version)
			switch r.IntN(12) {
			case 0:
				c = storagetest.Delete(c.GetKey())
			case 1:
				c.Origin = replaced
			}
			changes = append(changes, c)
		}
		if r.IntN(6) == 0 {
			writer = 1 - writer
		}
		writeChanges(t, writers[writer], batch("doc", changes...))
		for _, c := range changes {
			wantStored(t, first, "doc", c)
		}
	}
}
