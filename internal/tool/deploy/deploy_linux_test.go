package deploy

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestDeploymentPrintsItsStepsAndWarningsButDetailsOnlyAfterFailure(t *testing.T) {
	f := enterProject(t, "domain: one")
	out := f.deploy("v1")
	if strings.Contains(out, "details") || strings.Contains(out, "up to date") || !strings.Contains(out, "warning: something to know") {
		t.Errorf("got:\n%s", out)
	}
	f.wantCalls("build --pull", "pull --ignore-buildable", "kafka postgres", "image prune", "builder prune")
	f.fail = "build --pull"
	f.refuses("deploy", "the details of the failure")
}

func TestFailureBeforeReplacementLeavesProgramAlone(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.deploy("v1")
	f.version = "v2"
	for _, step := range []string{
		"build --pull", "secrets.sh install", "pull --ignore", "180 kafka postgres", "caddy adapt", "--dry-run", "backup.sh take",
		"db migrate", "--reason",
	} {
		f.fail = step
		f.refuses("deploy", "was not replaced")
		f.wantRunning("v1")
		if step == "backup.sh take" && f.called("db migrate") {
			t.Error("the database was migrated without a backup")
		}
	}
}

func TestVersionThatFailsOnOneServerIsRolledBackOnAll(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.grow("v1")
	f.version, f.crash = "v2", "two next"
	f.refuses("deploy", "app did not start at ssh://root@two")
	f.wantCalls("one next up --detach --force-recreate app", "two next up --detach --force-recreate app")
	f.wantRunning("v1")
	f.refuses("rollback", "no previous version")
}

func TestGrowingStartsAllBrokersBeforeItWaitsAndReconnectsRunningVersion(t *testing.T) {
	f := enterProject(t, threeServers)
	f.refuses("deploy", "only the first")
	write(t, settingsFile, "domain: one")
	f.grow("v1")
	f.wantCalls("three next up --detach kafka", "one next up --detach --wait",
		"one current up --detach --force-recreate app", "--dry-run")
	certificate := read(f.path("two", "tls/server.pem"))
	f.deploy("v2")
	restartedAtOnce := f.called("up --detach kafka") || f.called("current up --detach --force-recreate")
	if restartedAtOnce || read(f.path("two", "tls/server.pem")) != certificate {
		t.Errorf("a later deployment must restart brokers in turn, and keep the certificate:\n%s", strings.Join(f.calls, "\n"))
	}
	if info, err := os.Stat(f.path("two", "tls/server.pem")); err != nil || info.Mode().Perm() != 0o640 {
		t.Errorf("the key: %v, %v", info, err)
	}
}

func TestLostFirstServerGetsItsDatabaseFromAnother(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.grow("v1")
	delete(f.servers, "one")
	write(t, filepath.Join(f.state, "empty"), "")
	f.refuses("deploy --restore "+newestFetched(t), "deploy without it")

	f.fail = "db restore"
	f.refuses("deploy", "cannot be backed up, or restored")
	if f.called("db migrate") {
		t.Fatal("the empty database was migrated")
	}
	f.fail = ""
	f.deploy("v1")
	f.wantCalls("three current cli db restore /backups/2", "--dry-run", "db migrate")
	f.wantRunning("v1")
}

func TestLaggingDatabaseDoesNotBlockFix(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.deploy("v1")
	write(t, filepath.Join(f.state, "lagging"), "")
	f.version = "v2"
	f.refuses("deploy", "the new version is running, but: take a backup")
	f.wantCalls("take -before-release --wait 0", "db migrate")
	f.wantRunning("v2")
}

func newestFetched(t *testing.T) string {
	t.Helper()
	all, _ := filepath.Glob("backups/2*")
	if len(all) == 0 {
		t.Fatal("no backup has been fetched")
	}
	return all[len(all)-1]
}

func TestNewServerIsRestoredAndNeverStartsEmptyBesideBackups(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.deploy("v1")
	backup := newestFetched(t)
	f.refuses("deploy --restore backups", "nor the directory of one backup")
	f.refuses("deploy --restore bucket", "names no bucket")
	f.refuses("deploy --restore "+backup, "still have data")
	clear(f.servers["one"].containers) // as after "compose down"
	f.refuses("deploy --restore "+backup, "still have data")

	delete(f.servers, "one")
	f.refuses("deploy", "deploy --restore "+backup)
	f.fail = "platform update --reason"
	f.refuses("deploy --restore "+backup, "platform update")
	f.wantCalls("backup.sh receive", "log recover --yes --backup /backups/.restore")
	f.fail = ""
	f.deploy("v1")
	f.wantRunning("v1")
}

func TestBucketReplacesFetchAndNeedsItsSecrets(t *testing.T) {
	f := enterProject(t, "domain: one\nbackups: {bucket: 'https://s3.example.com/b'}")
	f.refuses("deploy", "secrets/bucket.id")
	write(t, "secrets/bucket.id", "id\n")
	write(t, "secrets/bucket.secret", "secret\n")
	f.refuses("deploy --restore bucket", "only that file can decrypt")
	f.deploy("v1")
	if _, err := os.Stat(backupsDir); err == nil || f.snapshots != 1 {
		t.Errorf("the backup was fetched, or the bucket has %d", f.snapshots)
	}
	delete(f.servers, "one")
	f.refuses("deploy", "--restore bucket")
	f.must("deploy --restore bucket:monday")
	f.wantCalls("bucket get monday", "log recover", "bucket copy")
}

func TestOlderSettingsAreRefused(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.grow("v1")
	write(t, settingsFile, "domain: one")
	f.refuses("deploy", "has 3 servers")

	write(t, settingsFile, threeServers)
	bucket := container{ID: "bucket"}
	bucket.Config.Labels = map[string]string{serviceLabel: "bucket"}
	f.servers["one"].containers["bucket"] = bucket
	f.refuses("deploy", "names none")
}

func TestRefusedFirstDeploymentDoesNotBlockRealSecrets(t *testing.T) {
	f := enterProject(t, "domain: one")
	write(t, "backups/2027-01-01/manifest.json", "{}")
	f.refuses("deploy", "--restore")
	write(t, "secrets/"+backupsPasswordFile, "the real one")
	f.must("deploy --restore backups/2027-01-01")
	if got := read(f.path("one", "secrets/"+backupsPasswordFile)); got != "the real one" {
		t.Errorf("the server has %q", got)
	}
}

func TestImageHasCommitAndOurDockerfileUnlessProjectHasItsOwn(t *testing.T) {
	f := enterProject(t, "domain: one")
	write(t, "Dockerfile", strings.ReplaceAll(copiedFile("Dockerfile.tmpl", "shop"), "\n", "\r\n"))
	out, err := exec.Command("sh", "-c", "git init -q && git add . && "+
		"git -c user.name=a -c user.email=a@example.com -c commit.gpgsign=false commit -qm a && git rev-parse --short=12 HEAD").Output()
	if err != nil {
		t.Fatal(err)
	}
	commit := strings.TrimSpace(string(out))
	f.must("image shop:next")
	if !strings.Contains(f.dockerfile, "FROM golang:1.26-bookworm") || !strings.HasSuffix(f.dockerfile, "SOURCE_COMMIT="+commit+"\n") {
		t.Errorf("got:\n%s", f.dockerfile)
	}
	write(t, "Dockerfile", "FROM mine")
	f.must("image shop:next")
	if !strings.HasPrefix(f.dockerfile, "FROM mine\nLABEL "+commitLabel+"="+commit+"-dirty\n") {
		t.Errorf("got:\n%s", f.dockerfile)
	}
}

func TestCheckoutIsInBuildContextOnlyDuringBuild(t *testing.T) {
	checkout := t.TempDir()
	want := []string{"clients/a.ts", "cmd/a.go", "go.mod", "go.sum", "internal/a.go", "pkg/a.go", "proto/a.proto"}
	for _, name := range append([]string{"pkg/a_test.go", "pkg/testdata/a", "clients/node_modules/a", ".rpg/dev.key"}, want...) {
		write(t, filepath.Join(checkout, name), "")
	}
	for replacement, want := range map[string][]string{checkout: want, "example.com/fork v0.1.0": nil} {
		f := enterProject(t, "domain: one")
		write(t, "go.mod", "module shop\ngo 1.26.0\nreplace "+modulePath+" => "+replacement+"\n")
		write(t, vendorDir+"/stale.go", "")
		f.must("image shop:next")
		if _, err := os.Stat(vendorDir); err == nil || !slices.Equal(f.context, want) {
			t.Errorf("%s: the context had %q, want %q; afterwards: %v", replacement, f.context, want, err)
		}
	}
}
