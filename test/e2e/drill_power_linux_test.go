package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/rocketcycle/rocketcycle/test/internal/disk"
)

// The embedded servers keep every acknowledged trade when all unsynced writes are lost.
func TestDrillEmbeddedPowerLoss(t *testing.T) {
	longDrill(t)
	s := newEmbedded(t)
	volume := disk.New(t, s.dataDir, "512M")
	p := s.start()
	l := newLedger(t, p.client())
	unsynced := filepath.Join(s.dataDir, "unsynced")
	for range 2 {
		l.during(p, func() {
			p.signal(syscall.SIGSTOP) // without power, the broker acknowledges nothing more
			s.require(os.WriteFile(unsynced, []byte("lost"), 0o600))
			volume.CutPower()
			p.kill()
		})
		volume.RestorePower()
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
