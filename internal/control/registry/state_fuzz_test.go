package registry

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// FuzzStateBuilder applies two arbitrary records. Invalid records must be ignored, and a snapshot
// of the result must be applicable as well.
func FuzzStateBuilder(f *testing.F) {
	files, err := filepath.Glob("../../../internal/core/engine/testdata/wire/*.pb")
	if err != nil || len(files) == 0 {
		f.Fatalf("no recordings: %v", err)
	}
	for _, file := range files {
		name := filepath.Base(file)
		if !strings.HasPrefix(name, "platform.") && !strings.HasPrefix(name, "version.") {
			continue
		}
		raw, err := os.ReadFile(file)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(strings.HasPrefix(name, "version."), raw, raw)
		f.Add(true, raw[:len(raw)/2], raw)
	}
	f.Fuzz(func(t *testing.T, version bool, first, second []byte) {
		j := newStateBuilder(slog.New(slog.DiscardHandler))
		key := []byte(keyOperation)
		if version {
			key = []byte(platformKey)
		}
		j.add(logrecord.Record{Offset: 0, Key: key, Value: first})
		j.add(logrecord.Record{Offset: 1, Key: []byte(keySnapshot), Value: second})
		s := j.state
		if len(s.Versions) > maxVersions || len(s.Operations) > maxOperations {
			t.Errorf("%d versions, %d operations", len(s.Versions), len(s.Operations))
		}
		for _, m := range s.Members() {
			s.Acknowledged(m.GetId())
		}
		again := stateOf(s.snapshot(time.UnixMilli(0), func(string) bool { return true }))
		if again.Current.GetVersion() != s.Current.GetVersion() || len(again.Pauses) != len(s.Pauses) {
			t.Errorf("a snapshot of version %d is of version %d", s.Current.GetVersion(), again.Current.GetVersion())
		}
	})
}
