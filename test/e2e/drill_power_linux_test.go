package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
)

// disk is an ext4 file system on a loop device, whose power a test can cut.
type disk struct {
	t          *testing.T
	image, dir string
}

// newDisk mounts an empty disk on dir. It skips the test without the privilege to do so.
func newDisk(t *testing.T, dir string) *disk {
	t.Helper()
	d := &disk{t: t, image: filepath.Join(t.TempDir(), "image"), dir: dir}
	if out, err := exec.Command(childproc.Need(t, "mkfs.ext4", "/usr/sbin/mkfs.ext4"), "-q", d.image, "512M").CombinedOutput(); err != nil {
		t.Fatalf("mkfs.ext4: %v: %s", err, out)
	}
	if err := os.MkdirAll(dir, 0o750); err != nil {
		t.Fatal(err)
	}
	if out, err := d.mount(); err != nil {
		t.Skipf("cannot mount a loop device (needs root): %v: %s", err, out)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	return d
}

// mount mounts the disk, with a commit interval that leaves all syncing to the programs.
func (d *disk) mount() ([]byte, error) {
	return exec.Command("mount", "-o", "loop,commit=600", d.image, d.dir).CombinedOutput()
}

// cutPower stops the file system without writing its cached data or its journal. All later access fails.
func (d *disk) cutPower() {
	d.t.Helper()
	const shutdown, noLogFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH
	root, err := os.Open(d.dir)
	if err != nil {
		d.t.Fatal(err)
	}
	defer func() { _ = root.Close() }()
	// The request would stop whichever file system the directory is on, so check that first.
	const loopMajor = 7
	var own, parent unix.Stat_t
	if unix.Fstat(int(root.Fd()), &own) != nil || unix.Stat(filepath.Dir(d.dir), &parent) != nil ||
		own.Dev == parent.Dev || unix.Major(own.Dev) != loopMajor {
		d.t.Fatalf("%s is not the mount point of a loop device", d.dir)
	}
	if err := unix.IoctlSetPointerInt(int(root.Fd()), shutdown, noLogFlush); err != nil {
		d.t.Fatal(err)
	}
}

// restorePower mounts the disk again, once no process has a file open on it.
func (d *disk) restorePower() {
	d.t.Helper()
	testkit.Eventually(d.t, "the disk is unused", func() error { return unix.Unmount(d.dir, 0) })
	if out, err := d.mount(); err != nil {
		d.t.Fatalf("mount: %v: %s", err, out)
	}
}

// The embedded servers keep every acknowledged trade when all unsynced writes are lost.
func TestDrillEmbeddedPowerLoss(t *testing.T) {
	longDrill(t)
	s := newEmbedded(t)
	disk := newDisk(t, s.dataDir)
	p := s.start()
	l := newLedger(t, p.client())
	unsynced := filepath.Join(s.dataDir, "unsynced")
	for range 2 {
		l.during(p, func() {
			p.signal(syscall.SIGSTOP) // without power, the broker acknowledges nothing more
			s.require(os.WriteFile(unsynced, []byte("lost"), 0o600))
			disk.cutPower()
			p.kill()
		})
		disk.restorePower()
		if text, _ := os.ReadFile(unsynced); len(text) > 0 {
			t.Fatal("an unsynced write has survived, so the drill proves nothing")
		}
		s.require(os.RemoveAll(unsynced))
		p = s.start()
		l.trade(p)
		external := *s
		external.dataDir = "" // pass the addresses of the embedded servers to the commands
		l.check(&external, p)
		if r := external.command("status", "--deep"); r.code != 0 || strings.Contains(r.stdout, "power loss") {
			t.Errorf("status has exit code %d, or doubts that records are flushed:\n%s", r.code, r.stdout)
		}
	}
	p.stop()
}
