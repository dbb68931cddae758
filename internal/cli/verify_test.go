package cli

import (
	"strings"
	"testing"
)

func TestProgressBarDrawsOnlyOnTerminal(t *testing.T) {
	for width, want := range map[int]string{0: "", 12: "\r[    ]   0%\r[==  ]  50%\r[====] 100%\r\x1b[K"} {
		var out strings.Builder
		bar := &progressBar{out: &out, width: width, percent: -1}
		for _, done := range []float64{0, 0.5, 0.501, 0.4, 1} {
			bar.set(done)
		}
		bar.clear()
		if out.String() != want {
			t.Errorf("width %d: the output is %q, want %q", width, out.String(), want)
		}
	}
}
