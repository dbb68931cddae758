package pg

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/storage/sink"
)

func TestChangedMissesNoChange(t *testing.T) {
	topic := existing(t, "topic", "id integer key", "title text", "posts integer read_only", "edits integer read_only")
	post, price := existing(t, "post", "id integer key", "topic integer"), existing(t, "price", "id integer key", "cents integer read_only")
	underHostileSettings(t, func(t *testing.T, fresh func(*testing.T) string) {
		target := withTables(t, fresh(t),
			`CREATE TABLE topic (id int PRIMARY KEY, title text NOT NULL, posts int NOT NULL, edits int NOT NULL);
CREATE TABLE post (id int PRIMARY KEY, topic int NOT NULL);
CREATE FUNCTION count_post() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN UPDATE topic SET posts = posts + 1
    WHERE id = NEW.topic; RETURN NULL; END$$;
CREATE TRIGGER count_post AFTER INSERT ON post FOR EACH ROW EXECUTE FUNCTION count_post();
CREATE FUNCTION count_edit() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN NEW.edits = NEW.edits + 1; RETURN NEW; END$$;
CREATE TRIGGER count_edit BEFORE UPDATE ON topic FOR EACH ROW WHEN (OLD.title <> NEW.title) EXECUTE FUNCTION count_edit();
CREATE TABLE price (id int PRIMARY KEY, cents int NOT NULL) PARTITION BY RANGE (id);
CREATE TABLE price_1 PARTITION OF price FOR VALUES FROM (0) TO (10);
CREATE TABLE price_2 (LIKE price);
INSERT INTO topic VALUES (1, 'a', 0, 0); INSERT INTO price VALUES (1, 100); INSERT INTO price_2 VALUES (11, 100);`+
				watch(topic)+watch(price), topic, post, price)
		var mark string
		changed := func() string {
			t.Helper()
			keys, next, err := target.Changed(t.Context(), mark)
			if mark = next; err != nil {
				t.Fatal(err)
			}
			if keys == nil {
				return "all"
			}
			return strings.Join(slices.Sorted(slices.Values(slices.Concat(keys["topic"], keys["price"]))), " ")
		}
		changed()
		for _, c := range []struct {
			sql    string
			change sink.Batch
			want   string
		}{
			{change: put(t, post, created, "7", 1), want: "1"},
			{change: put(t, topic, updated, "1", "a", 0, 0), want: ""},
			{change: put(t, topic, updated, "1", "b", 0, 0), want: "1"},
			{sql: "SET LOCAL session_replication_role = replica; UPDATE price SET cents = 1", want: "1"}, // as in logical replication
			{sql: "TRUNCATE price_1", want: "all"},
			{sql: "ALTER TABLE price ATTACH PARTITION price_2 DEFAULT", want: "all"},
			{sql: "SET LOCAL session_replication_role = replica; UPDATE price_2 SET cents = 2", want: "11"},
			{sql: "UPDATE price SET id = 2", want: "11 2"},
			{sql: "ALTER TABLE price ALTER cents TYPE int USING cents * 2", want: "all"},
			{
				sql: "ALTER TABLE topic DISABLE TRIGGER rkcy_changed; UPDATE topic SET posts = 0; " +
					"ALTER TABLE topic ENABLE ALWAYS TRIGGER rkcy_changed", want: "all",
			},
			{sql: "UPDATE topic SET posts = 5; TRUNCATE rkcy_changed", want: "all"},
			{sql: "ALTER TABLE price DETACH PARTITION price_1", want: "all"},
			{
				sql: fmt.Sprintf("INSERT INTO rkcy_changed SELECT 'price', ARRAY[i::text], pg_current_xact_id() "+
					"FROM generate_series(1, %d) AS i", maxChanged), want: "all",
			},
		} {
			if c.sql == "" {
				writeChanges(t, target, c.change)
			} else {
				execute(t, target.cfg.DSN, c.sql)
			}
			if got, next := changed(), changed(); got != c.want || next != "" {
				t.Errorf("%s%v: the changed rows are %q and then %q, want %q and then none", c.sql, c.change.Changes, got, next, c.want)
			}
		}

		// Without a working trigger, every row is suspect for as long as that lasts.
		if silent, err := target.unwatched(t.Context()); err != nil || len(silent) > 0 {
			t.Errorf("%d tables are unwatched, %v", len(silent), err)
		}
		execute(t, target.cfg.DSN, "ALTER TABLE price_2 ENABLE TRIGGER rkcy_changed;"+
			watch(existing(t, "topic", "id integer key", "posts integer read_only")))
		if silent, err := target.unwatched(t.Context()); err != nil || len(silent) != 2 {
			t.Errorf("%d tables are unwatched, %v; want 2", len(silent), err)
		}
		changed()
		for deadline := time.Now().Add(time.Minute); changed() != "all"; time.Sleep(50 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatal("the rows of an unwatched table are not reported")
			}
		}
	})
}
