package store

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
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
		s, err := Open(Config{Dir: dir})
		if err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
		for i := 0; ; i++ {
			s.Put(key(i), value(i))
			for i%100 == 99 && s.Stats().Written < uint64(i) { // keep the queue from overflowing
				time.Sleep(time.Millisecond)
			}
			if i == 5000 {
				fmt.Println("written")
			}
		}
	}
	os.Exit(m.Run())
}

func key(i int) []byte { return binary.BigEndian.AppendUint32([]byte("key-"), uint32(i)) }

func value(i int) []byte { return bytes.Repeat([]byte{byte(i)}, 200+i%100) }

func open(t *testing.T, cfg Config) *Store {
	t.Helper()
	s, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

// fill puts n values, starting at index begin, and waits for the writer to keep up.
func fill(t *testing.T, s *Store, begin, n int) {
	t.Helper()
	for i := begin; i < begin+n; i++ {
		before := s.Stats()
		s.Put(key(i), value(i))
		if i%1000 == 999 || i == begin+n-1 {
			testkit.Until(t, "nothing is written", func() bool {
				now := s.Stats()
				return now.Written+now.Dropped >= uint64(i-begin+1) || now.Dropped > before.Dropped
			})
		}
	}
}

func TestValuesSurviveRestart(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "made", "by", "open")
	s, err := Open(Config{Dir: dir})
	if err != nil {
		t.Fatal(err)
	}
	s.Put([]byte("k"), []byte("old"))
	testkit.Until(t, "nothing is written", func() bool { return s.Stats().Written == 1 })
	s.Put([]byte("k"), []byte("new"))
	s.Put([]byte("long"), make([]byte, MaxValueBytes))
	if err := s.Close(); err != nil { // flushes queued writes
		t.Fatal(err)
	}
	s.Put([]byte("late"), nil)
	if _, ok := s.Get([]byte("k")); ok {
		t.Error("Get succeeded on a closed store")
	}
	if err := s.Each(nil); txn.CodeOf(err) != errcode.Unavailable {
		t.Error(err)
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
	again := open(t, Config{Dir: dir})
	again.Put([]byte("l"), []byte("newer"))
	testkit.Until(t, "nothing is written", func() bool { return again.Stats().Written == 1 })
	for k, want := range map[string]string{"k": "new", "l": "newer"} {
		if v, ok := again.Get([]byte(k)); !ok || string(v) != want {
			t.Errorf("%s: %q, %v", k, v, ok)
		}
	}
	for _, k := range []string{"", "kk", "long", "late"} {
		if v, ok := again.Get([]byte(k)); ok {
			t.Errorf("%q is %d bytes", k, len(v))
		}
	}
	n := 0
	if err := again.Each(func(k, v []byte) bool { n++; return n < 2 }); err != nil || n != 2 {
		t.Errorf("%d values, %v", n, err)
	}
	if st := again.Stats(); st.Hits != 2 || st.Misses != 4 || st.Bytes < 10 || st.Faults != 0 {
		t.Errorf("%+v", st)
	}
}

func TestBoundedByBytes(t *testing.T) {
	dir := t.TempDir()
	const limit = 2 << 20
	s := open(t, Config{Dir: dir, MaxBytes: limit})
	const n = 60_000 // 18 MB
	fill(t, s, 0, n)
	st := s.Stats()
	if st.Bytes > limit+limit/segmentsKept || st.Bytes < limit/2 || st.Evicted == 0 || st.Dropped != 0 {
		t.Errorf("%+v", st)
	}
	if v, ok := s.Get(key(n - 1)); !ok || !bytes.Equal(v, value(n-1)) {
		t.Error("the newest value was evicted")
	}
	if _, ok := s.Get(key(0)); ok {
		t.Error("the oldest value was not evicted")
	}
	var disk int64
	if err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		var st syscall.Stat_t // the files are sparse
		if err := syscall.Stat(path, &st); err != nil && !os.IsNotExist(err) {
			return err
		}
		disk += st.Blocks * 512
		return nil
	}); err != nil && !os.IsNotExist(err) {
		t.Fatal(err)
	}
	if disk > 2*limit+(64<<20) {
		t.Errorf("%d bytes on disk", disk)
	}
}

// onDisk reports whether any file in dir contains text.
func onDisk(t *testing.T, dir, text string) (found bool) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		var raw []byte
		if err == nil && !d.IsDir() {
			raw, err = os.ReadFile(path)
		}
		found = found || bytes.Contains(raw, []byte(text)) || os.IsNotExist(err) // the text may have moved to a new file
		if os.IsNotExist(err) {
			return nil
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

func TestExpiredValuesLeaveTheDisk(t *testing.T) {
	const secret = "a value that must not stay"
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprint("restart=", restart), func(t *testing.T) {
			t.Parallel()
			cfg := Config{Dir: t.TempDir(), MaxAge: 3 * time.Second}
			s := open(t, cfg)
			s.Put([]byte("k"), []byte(secret))
			testkit.Until(t, "nothing is written", func() bool { return s.Stats().Written == 1 })
			expiry := time.After(cfg.MaxAge + time.Second)
			if restart {
				if err := s.Close(); err != nil {
					t.Fatal(err)
				}
			}
			if !onDisk(t, cfg.Dir, secret) {
				t.Fatal("the search does not find the value")
			}
			if restart {
				<-expiry
				s = open(t, cfg)
			}
			testkit.Until(t, "the segment is not dropped", func() bool { return s.Stats().Evicted > 0 })
			testkit.Until(t, "the value is still on the disk", func() bool { return !onDisk(t, cfg.Dir, secret) })
		})
	}
}

func TestDamagedDatabaseExpires(t *testing.T) {
	dir := t.TempDir()
	damaged := filepath.Join(dir, "damaged-"+time.Now().UTC().Format(damagedLayout))
	if err := os.Mkdir(damaged, 0o700); err != nil {
		t.Fatal(err)
	}
	open(t, Config{Dir: dir, MaxAge: time.Second})
	testkit.Until(t, "the damaged database is still there", func() bool { _, err := os.Stat(damaged); return os.IsNotExist(err) })
}

func TestBoundedByAge(t *testing.T) {
	now := time.Now()
	s := open(t, Config{Dir: t.TempDir(), MaxAge: time.Hour, now: func() time.Time { return now }})
	fill(t, s, 0, 10)
	s.mu.Lock()
	s.segments = append(s.segments, segment{number: s.segments[len(s.segments)-1].number + 1})
	s.mu.Unlock()
	now = now.Add(2 * time.Hour)
	s.Put([]byte("new"), []byte("v"))
	testkit.Until(t, "expired values were not evicted", func() bool { return s.Stats().Evicted > 0 })
	if _, ok := s.Get(key(1)); ok {
		t.Error("Get returned an expired value")
	}
	if _, ok := s.Get([]byte("new")); !ok {
		t.Error("the new value is missing")
	}
	// Values also expire across a restart.
	short := Config{Dir: t.TempDir(), MaxAge: time.Second}
	aged, err := Open(short)
	if err != nil {
		t.Fatal(err)
	}
	aged.Put([]byte("k"), []byte("v"))
	if err := aged.Close(); err != nil {
		t.Fatal(err)
	}
	again := open(t, short)
	testkit.Until(t, "expired values were not evicted", func() bool { _, ok := again.Get([]byte("k")); return !ok })
}

func TestOpenFailsWhileLocked(t *testing.T) {
	dir := t.TempDir()
	open(t, Config{Dir: dir})
	if _, err := Open(Config{Dir: dir}); txn.CodeOf(err) != errcode.FailedPrecondition ||
		!strings.Contains(err.Error(), "another process") {
		t.Error(err)
	}
}

func TestOpenRejectsInvalidConfig(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for want, cfg := range map[string]Config{
		"a directory is required": {}, "minimum of 1048576": {Dir: "x", MaxBytes: 1}, "minimum of 1s": {Dir: "x", MaxAge: 1},
	} {
		if _, err := Open(cfg); txn.CodeOf(err) != errcode.InvalidArgument || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", want, err)
		}
	}
	if _, err := Open(Config{Dir: file}); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Error(err)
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
	if _, busy := Open(Config{Dir: dir}); txn.CodeOf(busy) != errcode.FailedPrecondition {
		t.Errorf("opened a store that another process has locked: %v", busy)
	}
	_ = cmd.Process.Kill()
	_ = cmd.Wait()
	if err != nil || string(line) != "written\n" {
		t.Fatalf("%q, %v", line, err)
	}
	s := open(t, Config{Dir: dir})
	for i := range 4000 {
		if v, ok := s.Get(key(i)); !ok || !bytes.Equal(v, value(i)) {
			t.Fatalf("%d is lost", i)
		}
	}
	if aside, _ := filepath.Glob(filepath.Join(dir, "damaged-*")); len(aside) != 0 {
		t.Error("the database was moved aside as damaged")
	}
}

// However its files are damaged, the store opens, returns no wrong values and accepts writes.
func TestOpenRecoversFromDamagedFiles(t *testing.T) {
	made := t.TempDir()
	s, err := Open(Config{Dir: made})
	if err != nil {
		t.Fatal(err)
	}
	fill(t, s, 0, 40_000) // more than fits in the memtables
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
	files, err := filepath.Glob(filepath.Join(made, "data-1", "*"))
	if err != nil || len(files) < 4 {
		t.Fatalf("%v, %v", files, err)
	}
	resets := 0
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
				victim := filepath.Join(dir, "data-1", filepath.Base(file))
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
				var log bytes.Buffer
				s := open(t, Config{Dir: dir, Logger: slog.New(slog.NewTextHandler(&log, nil))})
				for i := 0; i < 40_000; i += 97 {
					if v, ok := s.Get(key(i)); ok && !bytes.Equal(v, value(i)) {
						t.Fatalf("%d has a wrong value", i)
					}
				}
				s.Put([]byte("new"), []byte("v"))
				testkit.Until(t, "nothing is written", func() bool { return s.Stats().Written == 1 })
				if aside, _ := filepath.Glob(filepath.Join(dir, "damaged-*")); len(aside) == 1 {
					resets++
					if !strings.Contains(log.String(), "was damaged and has been reset") || !strings.Contains(log.String(), "reason=") {
						t.Errorf("the reset was not logged: %s", log.String())
					}
				}
			})
		}
	}
	if resets == 0 {
		t.Error("no damage was detected in any case")
	}
	// A database flagged as suspect is not opened again, and only one damaged database is kept.
	for range 2 {
		if err := os.WriteFile(filepath.Join(made, "suspect"), []byte("it could not be read"), 0o600); err != nil {
			t.Fatal(err)
		}
		s, err := Open(Config{Dir: made})
		if err != nil {
			t.Fatal(err)
		}
		if _, ok := s.Get(key(39_999)); ok {
			t.Error("the suspect database was opened again")
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	}
	if aside, _ := filepath.Glob(filepath.Join(made, "damaged-*")); len(aside) != 1 {
		t.Errorf("%v", aside)
	}
}
