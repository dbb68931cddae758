package disk

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
)

// Disk is an ext4 file system on a loop device, whose power a test can cut.
type Disk struct {
	t          *testing.T
	image, dir string
}

// New mounts an empty disk of a size such as "512M" on dir. It skips the test without the privilege to do so.
func New(t *testing.T, dir, size string) *Disk {
	t.Helper()
	d := &Disk{t: t, image: filepath.Join(t.TempDir(), "image"), dir: dir}
	if out, err := exec.Command(childproc.Need(t, "mkfs.ext4", "/usr/sbin/mkfs.ext4"), "-q", d.image, size).CombinedOutput(); err != nil {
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
func (d *Disk) mount() ([]byte, error) {
	return exec.Command("mount", "-o", "loop,commit=600", d.image, d.dir).CombinedOutput()
}

// CutPower stops the file system without writing its cached data or its journal. All later access fails.
func (d *Disk) CutPower() {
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

// RestorePower mounts the disk again, once no process has a file open on it.
func (d *Disk) RestorePower() {
	d.t.Helper()
	testkit.Eventually(d.t, "the disk is unused", func() error { return unix.Unmount(d.dir, 0) })
	if out, err := d.mount(); err != nil {
		d.t.Fatalf("mount: %v: %s", err, out)
	}
}
