package store

import (
	"bytes"
	"fmt"
	"log/slog"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// envChild makes the test binary write to a store until it is killed.
const envChild = "RKCY_STORE_CHILD"

func TestMain(m *testing.M) {
	if dir := os.Getenv(envChild); dir != "" {
		s, err := New(Config{Dir: dir})
		for i := 0; err == nil; i++ {
			err = s.Put(key(i%10_000), value(i%10_000), time.Hour)
			if i == 5000 {
				fmt.Println("written")
			}
		}
		fmt.Println(err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

func key(i int) string { return fmt.Sprintf("key-%06d", i) }

func value(i int) []byte { return bytes.Repeat([]byte{byte(i)}, 200+i%100) }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantCode(t *testing.T, err error, want errcode.Code) {
	t.Helper()
	if txn.CodeOf(err) != want {
		t.Errorf("got %v, want %v", err, want)
	}
}

func open(t *testing.T, cfg Config) *Store {
	t.Helper()
	s, err := New(cfg)
	must(t, err)
	t.Cleanup(func() { must(t, s.Close()) })
	return s
}

const missing = "(missing)"

func get(t *testing.T, s *Store, key string) string {
	t.Helper()
	value, found, err := s.Get(key)
	must(t, err)
	if !found {
		return missing
	}
	return string(value)
}

func TestValuesSurviveRestart(t *testing.T) {
	cfg := Config{Dir: filepath.Join(t.TempDir(), "made", "on", "use")}
	s := open(t, cfg)
	values := map[string]string{"k": "new", "empty": "", "!badger!head": "reserved", "l": strings.Repeat("x", MaxValueBytes-1)}
	for k, v := range values {
		must(t, s.Put(k, []byte("old"), time.Nanosecond))
		must(t, s.Put(k, []byte(v), math.MaxInt64))
	}
	must(t, s.Put("deleted", nil, 0))
	must(t, s.Delete("deleted"))
	must(t, s.Close())
	wantCode(t, s.Put("late", nil, 0), errcode.Unavailable)

	s = open(t, cfg)
	values["deleted"], values["late"] = missing, missing
	for k, want := range values {
		if got := get(t, s, k); got != want {
			t.Errorf("%s: got %.20q, want %.20q", k, got, want)
		}
	}
}

func TestTemporaryDirectoryExistsOnlyWhileInUse(t *testing.T) {
	parent := t.TempDir()
	t.Setenv("TMPDIR", parent)
	wantDirs := func(want int) {
		t.Helper()
		if dirs, _ := os.ReadDir(parent); len(dirs) != want {
			t.Errorf("got %v, want %d directories", dirs, want)
		}
	}
	var log bytes.Buffer
	s := open(t, Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	wantDirs(0)
	var first sync.WaitGroup
	for i := range 1000 {
		first.Go(func() { wantCode(t, s.Put(key(i), nil, 0), 0) })
	}
	first.Wait()
	wantDirs(1)
	must(t, s.Close())
	wantDirs(0)
	if strings.Count(log.String(), "a restart will lose") != 1 {
		t.Errorf("want one warning, got %s", &log)
	}
}

func TestEachKeyHasItsOwnTTL(t *testing.T) {
	s := open(t, Config{Dir: t.TempDir()})
	must(t, s.Put("long", []byte("v"), time.Hour))
	must(t, s.Put("renewed", []byte("v"), time.Nanosecond))
	must(t, s.Put("renewed", []byte("v"), 0))
	must(t, s.Put("short", []byte("v"), 0))
	start := time.Now()
	must(t, s.Put("short", []byte("v"), time.Second))
	testkit.Until(t, "the key expires", func() bool { return get(t, s, "short") == missing })
	if took := time.Since(start); took < time.Second {
		t.Errorf("the key expired after %v", took)
	}
	must(t, s.db.sweep())
	if get(t, s, "long") != "v" || get(t, s, "renewed") != "v" || get(t, s, "short") != missing {
		t.Error("the sweep has changed a key")
	}
}

func TestFullStoreRejectsOnlyGrowth(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), MaxBytes: 3 * (2 + entryOverhead)}
	s := open(t, cfg)
	for _, k := range []string{"a", "b", "c", "a"} {
		must(t, s.Put(k, []byte("v"), time.Hour))
	}
	wantCode(t, s.Put("a", []byte("vv"), 0), errcode.ResourceExhausted)
	must(t, s.Close())

	cfg.MaxBytes /= 3
	s = open(t, cfg)
	if got := get(t, s, "a"); got != "v" {
		t.Errorf("a rejected write has left %q", got)
	}
	for _, k := range []string{"a", "b", "c"} {
		wantCode(t, s.Put("d", nil, 0), errcode.ResourceExhausted)
		must(t, s.Delete(k))
	}
	must(t, s.Put("d", []byte("v"), 0))
}

// The keys ascend, so no later write makes Badger compact the tables of the expired ones.
func TestExpiredKeysFreeTheirSpace(t *testing.T) {
	const limit = 48 << 20
	dir := t.TempDir()
	s := open(t, Config{Dir: dir, MaxBytes: limit})
	large := make([]byte, 256<<10)
	for i := range 7 * limit / len(large) {
		testkit.Until(t, "there is room", func() bool { return s.Put(key(i), large, time.Second) == nil })
	}
	must(t, s.Close())
	files, err := os.ReadDir(filepath.Join(dir, "data"))
	must(t, err)
	var disk int64
	for _, f := range files {
		info, err := f.Info()
		must(t, err)
		disk += info.Size()
	}
	t.Logf("%d MiB on disk", disk>>20)
	if disk > 2*limit+(100<<20) {
		t.Error("the files exceed their limit")
	}
}

func TestStoreOpensOnceItsDirectoryIsFree(t *testing.T) {
	cfg := Config{Dir: t.TempDir()}
	first, second := open(t, cfg), open(t, cfg)
	must(t, first.Put("k", nil, 0))
	if err := second.Delete("k"); txn.CodeOf(err) != errcode.Unavailable || !strings.Contains(err.Error(), "another store") {
		t.Error(err)
	}
	must(t, first.Close())
	testkit.Until(t, "the store opens", func() bool { return second.Delete("k") == nil })
}

// A directory in the place of a file keeps Badger from creating it. The store is temporary, and must still keep its values.
func TestStoreRecoversAfterItCouldNotCreateFile(t *testing.T) {
	for name, fault := range map[string]struct {
		pattern string
		first   int
	}{"memtable": {"%05d.mem", 2}, "flush": {"%06d.sst", 1}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := open(t, Config{MaxBytes: 1 << 30})
			must(t, s.Put("first", []byte("v"), 0))
			obstruct := func(do func(path string) error) {
				for i := range 500 { // each attempt uses the next number
					must(t, do(filepath.Join(s.dir.path, "data", fmt.Sprintf(fault.pattern, fault.first+i))))
				}
			}
			obstruct(func(path string) error { return os.Mkdir(path, 0o700) })
			var readers sync.WaitGroup
			readers.Go(func() { // it does not pause, so as to overtake the news of the failure
				var err error
				for err == nil {
					_, _, err = s.Get("first")
				}
				wantCode(t, err, errcode.Unavailable)
			})
			large, accepted := strings.Repeat("v", MaxValueBytes/2), 0
			for s.Put(key(accepted), []byte(large), 0) == nil {
				accepted++
			}
			readers.Wait()
			wantCode(t, s.Put("late", nil, 0), errcode.Unavailable)

			obstruct(os.RemoveAll)
			testkit.Eventually(t, "the store recovers", func() error { return s.Put("late", nil, 0) })
			for i := range accepted {
				if get(t, s, key(i)) != large {
					t.Fatalf("%d of %d is lost", i, accepted)
				}
			}
		})
	}
}

func TestInvalidInputIsRejected(t *testing.T) {
	_, negative := New(Config{MaxBytes: -1})
	s := open(t, Config{})
	for _, err := range []error{
		negative, s.Put("", nil, 0), s.Put("k", nil, -1), s.Put("k", make([]byte, MaxValueBytes), 0),
		s.Delete(strings.Repeat("k", MaxKeyBytes+1)),
	} {
		wantCode(t, err, errcode.InvalidArgument)
	}
}

// The store is usable after a process is killed while writing to it.
func TestStoreSurvivesKill(t *testing.T) {
	dir := t.TempDir()
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(program)
	cmd.Env = append(os.Environ(), envChild+"="+dir)
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	line := make([]byte, 8)
	_, err = out.Read(line)
	if busy := open(t, Config{Dir: dir}).Delete("k"); txn.CodeOf(busy) != errcode.Unavailable {
		t.Errorf("opened a store that another process has locked: %v", busy)
	}
	_ = cmd.Process.Kill()
	_ = cmd.Wait()
	if err != nil || string(line) != "written\n" {
		t.Fatalf("%q, %v", line, err)
	}
	// Add what a kill at the worst moments would leave.
	for name, content := range map[string]string{"00099.mem": "", "000099.vlog": "", "000099.sst": "half a table"} {
		must(t, os.WriteFile(filepath.Join(dir, "data", name), []byte(content), 0o600))
	}
	s := open(t, Config{Dir: dir})
	for i := range 5001 {
		if get(t, s, key(i)) != string(value(i)) {
			t.Fatalf("%d is lost", i)
		}
	}
}

// However its files are damaged, the store neither crashes nor returns a wrong value. It works, or names a remedy that does.
func TestDamagedFilesAreReported(t *testing.T) {
	made := t.TempDir()
	var s *Store
	for half := range 2 { // the first ends up in a table, and the second in the write-ahead log
		s = open(t, Config{Dir: made})
		for i := range 1000 {
			must(t, s.Put(key(2*i+half), value(2*i+half), 0))
		}
		if half == 0 {
			must(t, s.Close())
		}
	}
	// Copy the files of the open store, to get the state that a killed process leaves.
	var left string
	testkit.Until(t, "the files cannot be copied", func() bool { // a file may be deleted during the copy
		left = t.TempDir()
		return os.CopyFS(left, os.DirFS(made)) == nil
	})
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	made = left
	files, err := filepath.Glob(filepath.Join(made, "data", "*"))
	if err != nil || len(files) < 4 {
		t.Fatalf("%v, %v", files, err)
	}
	reported := 0
	for _, file := range files {
		for how, damage := range map[string]func([]byte) []byte{
			"cut":     func(b []byte) []byte { return b[:len(b)/2] },
			"emptied": func([]byte) []byte { return nil },
			"turned": func(b []byte) []byte {
				b = bytes.Clone(b)
				for i := len(b) / 3; i < len(b)/3+64 && i < len(b); i++ {
					b[i] ^= 0xff
				}
				return b
			},
			"noise": func(b []byte) []byte { return bytes.Repeat([]byte{0xa5}, len(b)) },
			"gone":  nil,
		} {
			t.Run(filepath.Base(file)+" "+how, func(t *testing.T) {
				dir := t.TempDir()
				if err := os.CopyFS(dir, os.DirFS(made)); err != nil {
					t.Fatal(err)
				}
				victim := filepath.Join(dir, "data", filepath.Base(file))
				if damage == nil {
					if err := os.Remove(victim); err != nil {
						t.Fatal(err)
					}
				} else {
					raw, err := os.ReadFile(victim)
					if err == nil {
						err = os.WriteFile(victim, damage(raw), 0o600)
					}
					if err != nil {
						t.Fatal(err)
					}
				}
				s := open(t, Config{Dir: dir})
				if err := s.Put("new", nil, 0); err != nil {
					reported++
					if !strings.Contains(err.Error(), "delete "+filepath.Dir(victim)) {
						t.Errorf("no remedy in %v", err)
					}
					must(t, os.RemoveAll(filepath.Dir(victim)))
					<-s.db.closed
					s.db.closedAt = time.Time{}
				}
				for i := range 2000 {
					if got := get(t, s, key(i)); got != missing && got != string(value(i)) {
						t.Fatalf("%d has a wrong value", i)
					}
				}
			})
		}
	}
	if reported == 0 {
		t.Error("no damage was detected in any case")
	}
}
