package indexes

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

var (
	proceduresFirst = flag.Int("procedures.first", 1, "first seed of TestRandomProcedures")
	proceduresSeeds = flag.Int("procedures.seeds", 1, "number of its seeds")
	proceduresSteps = flag.Int("procedures.steps", 0, "number of random procedures per seed, in addition to one of each")
)

// moment is a state of a venue to which an operator can return.
type moment struct {
	model               catalog
	release, migrations int
	// log counts the recoveries before it.
	log int
	// backup is the directory of the latest backup, and until the time of the moment, or "" for that of the backup itself.
	backup, until string
}

// shift is an operator's work on a venue.
type shift struct {
	*venue
	rng     *rand.Rand
	moments []moment
	log     int
	// releases lists the deployed releases, and newest is the highest of them.
	releases []int
	newest   int
}

// procedure returns an error if the platform refuses it, and must then have changed nothing.
type procedure struct {
	name string
	run  func(*shift) error
}

func procedures() []procedure {
	return []procedure{
		{"back up", (*shift).backUp},
		{"restore", (*shift).restore},
		{"recover from the database", (*shift).recoverFromDatabase},
		{"recover from a backup", func(o *shift) error { return o.recoverTo(false) }},
		{"recover to a point in time", func(o *shift) error { return o.recoverTo(true) }},
		{"add or replace the index", (*shift).replaceIndex},
		{"drop the index", func(o *shift) error { return o.release(0) }},
		{"delete an index", (*shift).deleteIndex},
		{"roll back", func(o *shift) error { return o.release(o.releases[max(len(o.releases)-2, 0)]) }},
		{"migrate", (*shift).insertShow},
		{"edit and repair", (*shift).repair},
		{"repartition", (*shift).repartition},
		{"take over", func(o *shift) error { return o.release(o.venue.release) }},
	}
}

// Whatever an operator does, reads, scans and constraints afterwards agree with a model. A seed fixes the procedures and
// their arguments, but not their timing.
func TestRandomProcedures(t *testing.T) {
	for seed := *proceduresFirst; seed < *proceduresFirst+*proceduresSeeds; seed++ {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			o, all := newShift(t, seed), procedures()
			sequence := slices.Clone(all)
			for range *proceduresSteps {
				sequence = append(sequence, all[o.rng.IntN(len(all))])
			}
			o.rng.Shuffle(len(sequence), func(i, j int) { sequence[i], sequence[j] = sequence[j], sequence[i] })
			o.Must(o.perform(sequence))
			o.verify()
		})
	}
}

// The negative control: the test fails if the database does not note the writes outside the log.
func TestRandomProceduresFindUnmarkedIndex(t *testing.T) {
	o := newShift(t, 1)
	o.Exec(`CREATE RULE ignore AS ON UPDATE TO rkcy_index WHERE NEW.stale DO INSTEAD NOTHING`)
	if err := o.perform([]procedure{{"migrate", (*shift).insertShow}}); err == nil || !strings.Contains(err.Error(), "the list") {
		t.Errorf("got %v, want a list that differs from the model", err)
	}
}

func newShift(t *testing.T, seed int) *shift {
	t.Helper()
	rng := rand.New(rand.NewPCG(uint64(seed), 0))
	o := &shift{venue: newVenue(t, 1), rng: rng, releases: []int{1}, newest: 1}
	for range 20 {
		o.Must(o.change(o.rng))
	}
	return o
}

// perform runs procedures under a light load, and checks the platform after each. It returns the first wrong answer.
func (o *shift) perform(sequence []procedure) error {
	o.Must(o.backUp())
	for _, p := range sequence {
		began := time.Now()
		stop := o.startLoad()
		refusal := func() error {
			defer stop() // also if the test ends
			return p.run(o)
		}()
		o.T.Logf("%s: %v, refusal: %v", p.name, time.Since(began).Round(100*time.Millisecond), refusal)
		if code := txn.CodeOf(refusal); refusal != nil && code != errcode.FailedPrecondition && code != errcode.NotFound {
			return fmt.Errorf("%s has failed: %w", p.name, refusal)
		}
		if err := o.check(); err != nil || o.T.Failed() {
			return fmt.Errorf("after %q: %w", p.name, err)
		}
		for range 3 { // so that each moment differs from the previous one
			o.Must(o.change(o.rng))
		}
		if last := o.moments[len(o.moments)-1]; last.log == o.log {
			o.remember(last.backup, o.recoveryPoint())
		} else {
			o.Must(o.backUp()) // a replay needs a backup of the new log
		}
	}
	return nil
}

func (o *shift) startLoad() (stop func()) {
	var done atomic.Bool
	var load sync.WaitGroup
	rng := rand.New(rand.NewPCG(o.rng.Uint64(), 0))
	load.Go(func() {
		for ; !done.Load(); time.Sleep(50 * time.Millisecond) {
			if err := o.change(rng); err != nil {
				o.T.Error(err)
				return
			}
		}
	})
	return func() {
		done.Store(true)
		load.Wait()
	}
}

func (o *shift) remember(backup, until string) {
	o.moments = append(o.moments, moment{maps.Clone(o.model), o.venue.release, len(o.migrations), o.log, backup, until})
}

// pick returns a random moment that matches, and reports whether there is one.
func (o *shift) pick(match func(moment) bool) (moment, bool) {
	some, choice := slices.DeleteFunc(slices.Clone(o.moments), func(m moment) bool { return !match(m) }), o.rng.Uint32()
	if len(some) == 0 {
		return moment{}, false
	}
	return some[int(choice)%len(some)], true
}

func (o *shift) backUp() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	dir := filepath.Join(o.T.TempDir(), "backup")
	o.Command(o.app(), "db", "backup", dir)
	o.remember(dir, "")
	return nil
}

// restore replaces the database with a backup, which then catches up with the log.
func (o *shift) restore() error {
	m, _ := o.pick(func(m moment) bool { return m.log == o.log })
	o.mu.Lock()
	defer o.mu.Unlock()
	o.close()
	o.ReplaceDatabase()
	o.orMigrate("db", "restore", m.backup)
	o.migrateEveryRelease()
	o.open()
	return nil
}

// migrateEveryRelease follows the remedy for a database that is older than the log, which has the changes of every release
// since the backup. Without their models, both the storage worker and a replay stop, and ask for this.
func (o *shift) migrateEveryRelease() {
	o.T.Helper()
	for release := 1; release <= o.newest; release++ {
		_, _ = o.output(o.program(release), "db", "migrate") // refused, and not needed, if its index has been deleted
	}
	o.Command(o.app(), "db", "migrate")
}

// orMigrate runs a command, and reports whether it has failed for want of migrations. It then runs them.
func (o *shift) orMigrate(args ...string) (migrated bool) {
	o.T.Helper()
	_, err := o.output(o.app(), args...)
	if err == nil {
		return false
	}
	if !strings.Contains(err.Error(), "db migrate") {
		o.T.Fatal(err)
	}
	o.migrateEveryRelease()
	return true
}

func (o *shift) recoverFromDatabase() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.close()
	o.Command(o.app(), "log", "recover", "--yes", "--accept-loss")
	o.log++
	o.open()
	return nil
}

// recoverTo returns to an earlier moment and its release, with or without a replay of the log.
func (o *shift) recoverTo(replay bool) error {
	m, found := o.pick(func(m moment) bool { return replay == (m.until != "") && (!replay || m.log == o.log) })
	o.mu.Lock()
	defer o.mu.Unlock()
	if !found {
		o.remember(o.moments[len(o.moments)-1].backup, o.recoveryPoint())
		m = o.moments[len(o.moments)-1]
	}
	o.Must(o.put("lost", item{title: "lost", price: o.rng.IntN(1000)})) // the log must continue after the moment
	o.close()
	o.ReplaceDatabase()
	o.venue.release, o.model = m.release, maps.Clone(m.model)
	o.releases = append(o.releases, m.release)
	for number := m.migrations + 1; number <= len(o.migrations); number++ { // the program has them, so they run again
		maps.Copy(o.model, showOf(number))
	}
	args := []string{"log", "recover", "--yes", "--accept-loss", "--backup", m.backup}
	if replay {
		args = append(args, "--until", m.until)
	}
	if o.orMigrate(args...) {
		o.Command(o.app(), args...)
	}
	o.log++
	o.open()
	return nil
}

func (o *shift) release(release int) error {
	err := o.deploy(release)
	if err == nil {
		o.releases = append(o.releases, release)
	}
	return err
}

func (o *shift) replaceIndex() error {
	o.newest = o.newest%priceIndexes + 1
	return o.release(o.newest)
}

// deleteIndex deletes the index of the latest release that had another one. It is refused if there is none.
func (o *shift) deleteIndex() error {
	index := o.newest
	for _, release := range o.releases {
		if release != 0 && release != o.venue.release {
			index = release
		}
	}
	_, err := o.output(o.app(), "platform", "delete-index", priceIndex(index))
	return err
}

func (o *shift) insertShow() error {
	rows, _ := o.migrate()
	o.awaitNoticed()
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.Copy(o.model, rows)
	return nil
}

// repair edits the indexed fields of a row by hand, and then either undoes or accepts the edit.
func (o *shift) repair() error {
	choice, price, accept := o.rng.Uint32(), o.rng.IntN(1000), o.rng.IntN(2) == 0
	o.mu.Lock()
	defer o.mu.Unlock()
	o.Must(o.put("edited", item{title: "never edited"})) // there must be a row
	o.awaitRows()
	keys := o.model.keys(anyItem)
	key := keys[int(choice)%len(keys)]
	edited := item{title: fmt.Sprint("edited ", choice), show: o.model[key].show, price: price}
	o.Exec(fmt.Sprintf("UPDATE ticket SET type = '%s', score = %d WHERE id = '%s'", edited.title, price, key))
	repair := func(from string) error {
		_, err := o.output(o.app(), "instance", "repair", "ticket", key, "--from", from, "--reason", "test")
		return err
	}
	if !accept {
		if err := repair("log"); err == nil || !strings.Contains(err.Error(), "does not have the last change") {
			o.Must(err)
			return nil
		}
	}
	o.Must(repair("database"))
	o.model[key] = edited
	return nil
}

func (o *shift) repartition() error {
	c := o.File.Concerns[0]
	c.Partitions = new(c.GetPartitions()%3 + 1)
	o.Command(o.app(), "platform", "update")
	return nil
}
