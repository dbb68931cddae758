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
	"syscall"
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
			if i == 500 {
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
	values := map[string]string{"k": "new", "empty": "", "l": strings.Repeat("x", MaxValueBytes-1)}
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
	if get(t, s, "long") != "v" || get(t, s, "renewed") != "v" || get(t, s, "short") != missing {
		t.Error("another key has changed")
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

func TestExpiredKeysFreeTheirSpace(t *testing.T) {
	const limit = 16 << 20
	s := open(t, Config{Dir: t.TempDir(), MaxBytes: limit})
	must(t, s.Put("kept", []byte("v"), time.Hour))
	large := make([]byte, 256<<10)
	for i := range 7 * limit / len(large) {
		testkit.Until(t, "there is room", func() bool { return s.Put(key(i), large, time.Millisecond) == nil })
	}
	info, err := os.Stat(s.path())
	must(t, err)
	if kept := get(t, s, "kept"); info.Size() > 4*limit || kept != "v" {
		t.Errorf("the file has %d MiB, and the key that has not expired is %q", info.Size()>>20, kept)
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

func TestStoreRecoversAfterItCouldNotCreateFile(t *testing.T) {
	dir := t.TempDir()
	must(t, os.Mkdir(filepath.Join(dir, fileName), 0o700))
	s := open(t, Config{Dir: dir})
	wantCode(t, s.Put("k", nil, 0), errcode.Unavailable)
	must(t, os.Remove(s.path()))
	must(t, s.Put("k", nil, 0))
}

// A limit on the size of files stands for a full disk. It needs a process of its own, because it would also fail the log
// that the go command has each test binary write.
func TestFailedWriteLosesNothing(t *testing.T) {
	if testkit.RerunAlone(t) {
		return
	}
	s := open(t, Config{MaxBytes: 1 << 30})
	var usual syscall.Rlimit
	must(t, syscall.Getrlimit(syscall.RLIMIT_FSIZE, &usual))
	must(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: 16 << 20, Max: usual.Max}))
	large, accepted := strings.Repeat("v", MaxValueBytes/2), 0
	var err error
	for ; err == nil; accepted++ {
		err = s.Put(key(accepted), []byte(large), 0)
	}
	accepted--
	_, readable, _ := s.Get(key(0))
	must(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &usual))
	wantCode(t, err, errcode.Unavailable)
	if !readable || get(t, s, key(accepted)) != missing {
		t.Error("the failure has stopped reads, or the failed write has taken effect")
	}
	must(t, s.Put("late", []byte(large), 0))
	for i := range accepted {
		if get(t, s, key(i)) != large {
			t.Fatalf("%d of %d is lost", i, accepted)
		}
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
	s := open(t, Config{Dir: dir})
	for i := range 501 {
		if get(t, s, key(i)) != string(value(i)) {
			t.Fatalf("%d is lost", i)
		}
	}
}

// However its file is damaged, the store neither crashes nor returns a wrong value. It works, or names the remedy.
func TestDamagedFileIsReported(t *testing.T) {
	const keys, page = 200, 4 << 10
	made := open(t, Config{Dir: t.TempDir()})
	for i := range keys {
		must(t, made.Put(key(i), value(i), 0))
	}
	must(t, made.Close())
	whole, err := os.ReadFile(made.path())
	must(t, err)
	damaged := [][]byte{whole[:3*page], whole[:len(whole)/4], bytes.Repeat([]byte{0xa5}, len(whole))}
	for start := 0; start < len(whole)/2; start += page {
		for _, at := range []int{0, 16, page / 4} { // the header of a page, those of its elements, and their data
			b := bytes.Clone(whole)
			for i := range 64 {
				b[start+at+i] ^= 0xff
			}
			damaged = append(damaged, b)
		}
	}
	reported := 0
	for _, content := range damaged {
		dir := t.TempDir()
		must(t, os.WriteFile(filepath.Join(dir, fileName), content, 0o600))
		s := open(t, Config{Dir: dir})
		for i := range keys {
			got, found, err := s.Get(key(i))
			if i%50 == 0 && err == nil {
				err = s.Put(key(i), nil, 0)
			}
			if found && !bytes.Equal(got, value(i)) || err != nil && !strings.Contains(err.Error(), "delete "+s.path()) {
				t.Fatalf("%d has a wrong value, or its error has no remedy: %v", i, err)
			}
			if err != nil {
				reported++
			}
		}
		must(t, s.Close())
	}
	if reported == 0 {
		t.Error("no damage was detected in any case")
	}
}

// bbolt faults while it holds a lock, which it then never releases.
func TestFileTruncatedWhileInUseBlocksNothing(t *testing.T) {
	s := open(t, Config{Dir: t.TempDir()})
	must(t, s.Put("k", nil, 0))
	must(t, os.Truncate(s.path(), 0))
	for range 2 {
		_, _, err := s.Get("k")
		wantCode(t, err, errcode.Unavailable)
		wantCode(t, s.Put("k", nil, 0), errcode.Unavailable)
	}
}

func TestStoreRecoversAfterDiskFilledDuringCreation(t *testing.T) {
	if testkit.RerunAlone(t) {
		return
	}
	var usual syscall.Rlimit
	must(t, syscall.Getrlimit(syscall.RLIMIT_FSIZE, &usual))
	for _, room := range []uint64{4 << 10, 8 << 10, 12 << 10, 16 << 10} {
		s := open(t, Config{Dir: t.TempDir()})
		must(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: room, Max: usual.Max}))
		err := s.Put("k", nil, 0)
		must(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &usual))
		wantCode(t, err, errcode.Unavailable)
		must(t, s.Put("k", nil, 0))
	}
}
