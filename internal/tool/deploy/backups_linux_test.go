package deploy

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

func age(t *testing.T, pattern string, d time.Duration) {
	t.Helper()
	paths, _ := filepath.Glob(pattern)
	for _, path := range paths {
		if err := os.Chtimes(path, time.Time{}, time.Now().Add(-d)); err != nil {
			t.Fatal(err)
		}
	}
}

func TestBackupsBeforeReleasesStayUntilTheyExpire(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.deploy("v1")
	write(t, f.path("one", "backups/2001-01-01-deployed/manifest.json"), "{}")
	age(t, f.path("one", "backups/2001-*"), 7*24*time.Hour+time.Minute)
	write(t, "backups/2001-01-01T000000Z/manifest.json", "{}")
	write(t, "backups/2001-01-01T000000Z-mine/manifest.json", "{}")
	f.deploy("v2")
	f.wantCalls("one current --entrypoint sh cli -c backup.sh take -before-release", "db migrate")
	f.deploy("v3")

	var got []string
	paths, _ := filepath.Glob(f.path("one", "backups/[^.]*"))
	for _, path := range paths {
		got = append(got, filepath.Base(path)[len(time.DateOnly):])
	}
	if want := []string{"T000001Z", "T000002Z-before-release", "T000004Z-before-release", "T000005Z"}; !slices.Equal(got, want) {
		t.Errorf("the server has %q, want %q", got, want)
	}
	if old, _ := filepath.Glob("backups/2001*"); len(old) != 1 || !strings.HasSuffix(old[0], "mine") {
		t.Errorf("the old backups here are %q; want only the one that was renamed", old)
	}
}

func TestStatusFailsUnlessRecentBackupHasLeftServer(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.deploy("v1")
	age(t, f.path("one", "backups/.copied"), 25*time.Hour)
	f.must("status")
	age(t, f.path("one", "backups/.copied"), 27*time.Hour)
	f.refuses("status", "has left the server")

	write(t, filepath.Join(f.state, "program"), fakeProgram+`echo damage >>"$3/database.dump"`)
	f.refuses("backup", "database.dump is missing or corrupt")
	f.refuses("status", "has left the server")
	if fetched, _ := os.ReadDir(backupsDir); len(fetched) != 1 {
		t.Errorf("the corrupt backup was kept: %v", fetched)
	}
	write(t, filepath.Join(f.state, "program"), fakeProgram)
	f.must("backup")
	f.must("status")

	delete(f.servers["one"].containers, "backup")
	f.refuses("status", "backup is not working on server 1")
}

func TestStatusCountsBackupsOnOtherServersAndSurvivesLossOfOne(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.grow("v1")
	age(t, f.path("one", "backups/.copied"), 27*time.Hour)
	f.must("status")
	age(t, f.path("three", "backups/*/manifest.json"), 27*time.Hour)
	f.refuses("status", "server 3 has no backup")
	f.fail = "one current"
	f.refuses("status", "server 1 cannot be examined")
	f.wantCalls("two current cli status --deep")
}

func TestServerTakesOneBackupInEachInterval(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.deploy("v1")
	// The loop makes two rounds, and then ends.
	write(t, filepath.Join(f.state, "bin/sleep"), "#!/bin/sh\necho >>\"$STATE/rounds\"\n[ $(($(wc -l <\"$STATE/rounds\") % 3)) != 0 ]\n")
	e := engine{run: f.run, env: []string{"DOCKER_HOST=ssh://root@one"}}
	const interval = 1_000_000_000 // seconds; none ends while the test runs
	for _, c := range []struct {
		age  time.Duration
		want int
	}{{time.Hour, 1}, {interval * time.Second, 2}} {
		age(t, f.path("one", "backups/2*/manifest.json"), c.age)
		if err := e.script(t.Context(), "backup.sh", "repeat", strconv.Itoa(interval)); err != nil {
			t.Fatal(err)
		}
		if got := strings.Count(read(filepath.Join(f.state, "clock")), "\n"); got != c.want {
			t.Errorf("with a backup that is %v old, %d have been taken in all; want %d", c.age, got, c.want)
		}
	}
}
