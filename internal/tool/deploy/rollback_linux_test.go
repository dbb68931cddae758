package deploy

import (
	"slices"
	"strings"
	"testing"
)

func TestRollbackNeedsNoBuildAndSurvivesRedeployment(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.deploy("v1")
	f.refuses("rollback", "no previous version")
	f.deploy("v2")
	f.deploy("v2")
	f.crash = "one previous"
	f.refuses("rollback", "app did not start")
	f.wantRunning("v2")

	f.crash = ""
	f.must("rollback")
	f.wantRunning("v1")
	if f.called("build") || f.called(" cli ") {
		t.Errorf("a rollback must neither build nor check:\n%s", strings.Join(f.calls, "\n"))
	}
	f.refuses("rollback", "no previous version")
}

func TestRollbackAfterInterruptedDeploymentGoesBackOneVersion(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.deploy("v1")
	f.deploy("v2")
	f.version, f.fail = "v3", " tag "
	f.refuses("deploy", "tag the image")
	f.fail = ""
	f.must("rollback")
	f.wantRunning("v2")
}

func TestInterruptedRollbackIsFinishedEvenOnServerThatLacksImage(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.grow("v1")
	f.deploy("v2")
	delete(f.servers["one"].images, previousTag)
	f.fail = "two current image rm"
	f.refuses("rollback", "remove the tag")
	f.fail = ""
	f.must("rollback")
	f.wantRunning("v1")
}

func TestWaitingCallsBlockOnlyVersionThatNewlyLacksThem(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.deploy("v1")
	const remind, pay = "this program lacks Remind, which has ", "this program lacks Pay, which has "
	f.conflicts = map[string][]string{
		"v1": {remind + "2 pending calls"}, "fix": {remind + "1 pending call"},
		"bad": {remind + "1 pending call", pay + "1 pending call"},
	}
	f.version = "bad"
	f.refuses("deploy", "platform:\n"+pay)
	f.deploy("fix")
	f.wantRunning("fix")
}

func TestUndoNeedsNoRollback(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.deploy("v1")
	f.refuses("undo --yes", "name one")
	f.deploy("v2")
	f.fail = "--dry-run"
	f.refuses("undo --yes", "nothing was changed")
	f.wantRunning("v2")
	f.fail = ""
	f.must("undo --yes --accept-loss")
	f.wantCalls("one previous cli log recover --dry-run", "tag shop:previous shop:current", "rkcy undo --accept-loss")
	f.wantRunning("v1")
}

func TestUndoAfterFailedMigrationKeepsRunningVersion(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.deploy("v1")
	f.deploy("v2")
	f.version, f.fail = "v3", "db migrate"
	f.refuses("deploy", "was not replaced")
	f.fail = ""
	f.must("undo --yes")
	f.wantCalls("T000004Z-before-release")
	f.wantRunning("v2")
}

func TestUndoAsksAndReturnsToMomentOfRelease(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.deploy("v1")
	f.deploy("v2")
	f.deploy("v2") // the backup before this one has the damage
	f.refuses("undo ../secrets", "has no backup")
	f.must("rollback")

	out, err := f.rkcy("undo", "yes\n")
	if err == nil || f.called("stop") || !strings.Contains(out, "WILL BE LOST") {
		t.Fatalf("without the project's name: %v\n%s", err, out)
	}
	f.fail = "--dry-run"
	f.refuses("undo --yes", "nothing was changed")
	f.wantRunning("v1")
	if !slices.Equal(f.databases, []string{"app"}) {
		t.Fatalf("the databases are %q", f.databases)
	}

	f.fail = "--yes"
	f.refuses("undo --yes", "to finish")
	f.fail = ""
	if out, err := f.rkcy("undo", "shop\n"); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	f.wantCalls("stop app", "T000002Z-before-release --undo-erasures --reason rkcy undo --until 2", "--yes", "app", "backup.sh take")
	f.wantRunning("v1")
	if len(f.databases) != 2 || !strings.Contains(f.must("status"), "dropdb -U app "+f.databases[1]) {
		t.Errorf("the databases are %q; status must name the one that is kept", f.databases)
	}
}
