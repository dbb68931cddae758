package configset

import (
	"log/slog"
	"os"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// FuzzChain checks that any record is either accepted as the next version or skipped.
func FuzzChain(f *testing.F) {
	raw, err := os.ReadFile("../../../internal/core/engine/testdata/wire/config.pb")
	if err != nil {
		f.Fatal(err)
	}
	f.Add(raw)
	f.Add(raw[:len(raw)-1])
	f.Add([]byte{0x08, 0x01})
	f.Fuzz(func(t *testing.T, value []byte) {
		c := chain{logger: slog.New(slog.DiscardHandler)}
		v := c.next(logrecord.Record{Value: value})
		if v != nil && (v.GetVersion() != 1 || c.latest != 1) || v == nil && c.latest != 0 {
			t.Errorf("%v, and the latest is %d", v, c.latest)
		}
		if v != nil && c.next(logrecord.Record{Value: value}) != nil {
			t.Error("the same version was accepted twice")
		}
	})
}
