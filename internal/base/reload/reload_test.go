package reload_test

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
)

func TestGetReloadsChangedFiles(t *testing.T) {
	dir := t.TempDir()
	one, two := filepath.Join(dir, "one"), filepath.Join(dir, "two")
	write := func(path, text string) {
		t.Helper()
		// Replace the file atomically, as certificate renewal tools do.
		if err := os.WriteFile(path+".new", []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(path+".new", path); err != nil {
			t.Fatal(err)
		}
	}
	now := time.Unix(1000, 0)
	var log bytes.Buffer
	open := func() (*reload.Files[string], error) {
		return reload.Open([]string{one, two}, func() time.Time { return now }, slog.New(slog.NewTextHandler(&log, nil)),
			func(c [][]byte) (string, error) {
				text := string(c[0]) + string(c[1])
				if strings.Contains(text, "bad") {
					return "", errors.New("it is bad")
				}
				return text, nil
			})
	}
	if _, err := open(); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("no files: %v", err)
	}
	write(one, "a")
	write(two, "bad")
	if _, err := open(); err == nil || !strings.Contains(err.Error(), "it is bad") {
		t.Errorf("bad: %v", err)
	}
	write(two, "b")
	f, err := open()
	if err != nil {
		t.Fatal(err)
	}
	want := func(text string) {
		t.Helper()
		if got := f.Get(); got != text {
			t.Errorf("got %q, want %q", got, text)
		}
	}
	want("ab")
	write(two, "c")
	want("ab") // checkInterval has not passed yet
	now = now.Add(time.Second)
	want("ac")
	write(one, "bad")
	for range 3 {
		now = now.Add(time.Hour)
		want("ac")
	}
	if n := strings.Count(log.String(), "cannot be used"); n != 1 {
		t.Errorf("logged %d times: %s", n, log.String())
	}
	if err := os.Remove(two); err != nil {
		t.Fatal(err)
	}
	now = now.Add(-24 * time.Hour) // the clock was set back
	want("ac")
	write(one, "d")
	write(two, "e")
	now = now.Add(-time.Minute)
	want("de")
}
