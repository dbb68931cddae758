package writer_test

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A permanently rejected row is set aside and all other rows are written. Load returns its latest
// change, even after a restart, and the row is written once the target accepts it.
func TestRejectedRowIsSetAside(t *testing.T) {
	for name, open := range map[string]func(r *rig) (target storagetest.Target, mend func()){
		"memory": func(r *rig) (storagetest.Target, func()) {
			target := memory(r)
			var repaired atomic.Bool
			target.Reject = func(_ string, c *rkcyv1.Change) error {
				if !repaired.Load() && bytes.Contains(c.GetAfter().GetValue(), []byte("rude")) {
					return errors.New("it is not decent")
				}
				return nil
			}
			return target, func() { repaired.Store(true) }
		},
		"postgres": func(r *rig) (storagetest.Target, func()) {
			dsn := devpostgres.Test(r).NewDatabase(r)
			target := database(r, dsn)
			r.exec(dsn, `ALTER TABLE first ADD CONSTRAINT decent CHECK ("user" <> 'rude')`)
			return target, func() { r.exec(dsn, "ALTER TABLE first DROP CONSTRAINT decent") }
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, 2)
			target, mend := open(r)
			rude := func(key string, version uint64) {
				r.put(storagetest.Put(r.kind.Thing(key, map[string]any{"user": "rude", "big": int64(version)}), version))
			}
			r.random(300)
			rude("bad", 1)
			r.random(300)
			for i := range 5 {
				rude(fmt.Sprint("worse", i), 1)
			}
			w, stop := r.start(target, func(c *writer.Config) { c.BatchMax = 200 })
			r.awaitOffsets()
			rude("bad", 2)
			r.random(300)
			r.awaitOffsets()
			testkit.Until(r, "the status", func() bool {
				got := w.Status(storagetest.First).Failing
				return strings.Contains(got, "6 instances") && strings.Contains(got, "decent")
			})
			loaded := func() {
				t.Helper()
				got, err := target.Load(t.Context(), storagetest.First, []string{"bad"})
				if err != nil || got["bad"].GetVersion() != r.want["bad"].GetAfter().GetVersion() {
					t.Errorf("the instance is %v, %v", got, err)
				}
			}
			loaded()
			stop()
			w, _ = r.start(target, nil)
			rude("bad", 3)
			r.random(100)
			r.awaitOffsets()
			loaded()
			mend()
			testkit.Until(r, "all is written", func() bool {
				left, err := target.RejectedRows(t.Context())
				return err == nil && len(left) == 0 && w.Status(storagetest.First).Failing == ""
			})
			for key, c := range r.want { // the order of the writes does not matter
				got, err := target.Load(t.Context(), storagetest.First, []string{key})
				if err != nil || got[key].GetVersion() != c.GetAfter().GetVersion() {
					t.Errorf("%s is %v, %v; want version %d", key, got, err, c.GetAfter().GetVersion())
				}
			}
		})
	}
}

// Too many rejected rows stop the database. Deleting or correcting them resumes it, although those changes belong to a
// later cut than the update that fails.
func TestStallEndsWhenInstancesAreDeletedOrCorrected(t *testing.T) {
	r := newRig(t, 2)
	dsn := devpostgres.Test(r).NewDatabase(r)
	target := database(r, dsn)
	r.exec(dsn, `ALTER TABLE first ADD CONSTRAINT decent CHECK ("user" <> 'rude');
INSERT INTO rkcy_rejected (concern, generation, partition, key, change, reason) SELECT 'other', 1, 0, n::text, '', ''
    FROM generate_series(1, 999) AS n`)
	rude := func(key string) *rkcyv1.Change {
		return storagetest.Put(r.kind.Thing(key, map[string]any{"user": "rude"}), 1)
	}
	r.put(rude("a"), rude("b"), rude("c"), r.thing("innocent", 1))
	w, _ := r.start(target, func(c *writer.Config) { c.BatchMax = 2 })
	r.awaitStopped(w, "change table first")
	r.random(100)
	r.put(storagetest.Delete("a"))
	r.awaitStopped(w, `such as first "b"`)
	if at := r.position(target); at.CutNumber > 1 {
		t.Errorf("the stalled database is at cut number %d", at.CutNumber)
	}
	r.put(r.thing("b", 2), r.thing("c", 2))
	r.awaitOffsets()
	r.awaitHealthy(w)
	r.check(target)
}

// A replay passes a period during which the database was stalled.
func TestReplayPassesStall(t *testing.T) {
	r := newRig(t, 1)
	var bad []*rkcyv1.Change
	for i := range uint64(20_000) { // a full update
		bad = append(bad, r.thing("bad", i+1))
	}
	r.put(bad...)
	r.put(storagetest.Delete("bad"), r.thing("good", 1))
	target := boundMemory(r)
	target.Before = func(u storageapi.Update) error {
		for _, b := range u.Batches {
			for _, c := range b.Changes {
				if c.GetKey() == "bad" && c.GetAfter().GetVersion() > 0 {
					return storageapi.ErrTooManyRejected
				}
			}
		}
		return nil
	}
	r.replay(target, time.Time{}, r.cutNumber)
	r.check(target)
}

// exec runs an SQL script.
func (r *rig) exec(dsn, sql string) {
	r.Helper()
	conn, err := pgx.Connect(r.Context(), dsn)
	if err != nil {
		r.Fatal(err)
	}
	_, err = conn.Exec(r.Context(), sql)
	if err = errors.Join(err, conn.Close(r.Context())); err != nil {
		r.Fatal(err)
	}
}
