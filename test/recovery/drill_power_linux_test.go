package recovery

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/rocketcycle/rocketcycle/test/internal/disk"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// The embedded servers keep every acknowledged trade when all unsynced writes are lost.
func TestDrillEmbeddedPowerLoss(t *testing.T) {
	programtest.LongDrill(t)
	s := programtest.NewEmbedded(t)
	volume := disk.New(t, s.DataDir, "512M")
	p := s.Start()
	l := newLedger(t, p.Client())
	unsynced := filepath.Join(s.DataDir, "unsynced")
	for range 2 {
		l.during(p, func() {
			p.Signal(syscall.SIGSTOP) // without power, the broker acknowledges nothing more
			s.Require(os.WriteFile(unsynced, []byte("lost"), 0o600))
			volume.CutPower()
			p.Kill()
		})
		volume.RestorePower()
		if text, _ := os.ReadFile(unsynced); len(text) > 0 {
			t.Fatal("an unsynced write has survived, so the drill proves nothing")
		}
		s.Require(os.RemoveAll(unsynced))
		p = s.Start()
		l.trade(p)
		external := *s
		external.DataDir = "" // pass the addresses of the embedded servers to the commands
		l.check(&external, p)
		if r := external.Command("status", "--deep"); r.Code != 0 || strings.Contains(r.Stdout, "power loss") {
			t.Errorf("status has exit code %d, or doubts that records are flushed:\n%s", r.Code, r.Stdout)
		}
	}
	p.Stop()
}
