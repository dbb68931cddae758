package deploy

import (
	"bytes"
	"io"
	"regexp"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
)

// maxDetails is the number of lines of a failed command that its error shows. They hold the errors of a compiler.
const maxDetails = 60

// notice matches the lines in which the program warns, or reports what a recovery has lost or left to do.
var notice = regexp.MustCompile(
	`\bwarning: |level=WARN |^(lost|unknown|stale|rebuild after the start|paused until you resume it): |^obligation `)

// transcript keeps the last lines that a command has printed.
type transcript struct {
	// notices, if not nil, receives the lines that match notice, at once.
	notices io.Writer

	lines []string
	// rest is the beginning of the next line.
	rest []byte
}

func (t *transcript) Write(p []byte) (int, error) {
	t.rest = append(t.rest, p...)
	for {
		line, rest, complete := bytes.Cut(t.rest, []byte("\n"))
		if !complete {
			return len(p), nil
		}
		t.rest = rest
		t.lines = append(t.lines[max(0, len(t.lines)+1-maxDetails):], string(line))
		if t.notices != nil && notice.Match(line) {
			_, _ = terminal.Fprintf(t.notices, "%s\n", string(line))
		}
	}
}

// tail returns the lines, each after a line break.
func (t *transcript) tail() string {
	return strings.TrimRight("\n"+strings.Join(append(t.lines, string(t.rest)), "\n"), "\n")
}
