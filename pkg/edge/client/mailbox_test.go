package client

import (
	"testing"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

func partOf(bytes int) *edgev1.ServerFrame {
	return &edgev1.ServerFrame{Kind: &edgev1.ServerFrame_Part{Part: &edgev1.Part{Body: make([]byte, bytes)}}}
}

// The queue is bounded in count and bytes, but always accepts a single part or a final response.
// Queued frames are delivered before the overflow is reported.
func TestMailbox(t *testing.T) {
	for name, c := range map[string]struct{ size, fits int }{
		"small": {10, waitingParts}, "large": {waitingBytes / 4, 3}, "huge": {2 * waitingBytes, 1},
	} {
		m := newMailbox()
		for i := range c.fits {
			if !m.put(partOf(c.size)) {
				t.Errorf("%s: part %d does not fit", name, i)
			}
		}
		if name == "small" && !m.put(&edgev1.ServerFrame{Kind: &edgev1.ServerFrame_Answer{}}) {
			t.Errorf("%s: the answer does not fit", name)
		}
		if m.put(partOf(c.size)) || !m.put(partOf(c.size)) {
			t.Errorf("%s: the overflow was not reported exactly once", name)
		}
		n := 0
		for {
			f, over := m.take()
			if f == nil {
				if !over {
					t.Errorf("%s: take does not report the overflow", name)
				}
				break
			}
			n++
		}
		if want := c.fits; n != want && (name != "small" || n != want+1) {
			t.Errorf("%s: %d frames, want %d", name, n, want)
		}
	}
}
