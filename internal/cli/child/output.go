package child

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"

	"golang.org/x/term"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
)

// Outputs merges the children's output into one standard output and one standard error.
type Outputs struct {
	mu          sync.Mutex
	out, errOut io.Writer
	// plain omits the role prefix, which would break JSON logs.
	plain              bool
	colorOut, colorErr bool
}

// NewOutputs returns the outputs for children with the given log format.
func NewOutputs(out, errOut io.Writer, format string) *Outputs {
	return &Outputs{out: out, errOut: errOut, plain: format == "json", colorOut: hasColor(out), colorErr: hasColor(errOut)}
}

// hasColor reports whether w is a terminal on which color is allowed.
func hasColor(w io.Writer) bool {
	f, ok := w.(*os.File)
	return ok && os.Getenv("NO_COLOR") == "" && term.IsTerminal(int(f.Fd()))
}

// output forwards the output of one child to the shared outputs.
type output struct {
	all   *Outputs
	role  string
	color int
}

// Print writes text of the parent's own to standard output, with a prefix like that of a child.
func (o *Outputs) Print(role, text string) {
	(&output{all: o, role: role}).copy(strings.NewReader(text), false, nil)
}

func (o *output) prefix(color bool) string {
	name := fmt.Sprintf("%-7s | ", o.role)
	if color {
		return fmt.Sprintf("\x1b[%dm%s\x1b[0m", o.color, name)
	}
	return name
}

// copy forwards lines from the reader until EOF. If the notice callback is not nil, it is called
// with each line first.
func (o *output) copy(from io.Reader, toErr bool, notice func(string)) {
	to, color := o.all.out, o.all.colorOut
	if toErr {
		to, color = o.all.errOut, o.all.colorErr
	}
	prefix := o.prefix(color)
	lines := bufio.NewReader(from)
	for {
		line, err := lines.ReadString('\n')
		if line != "" {
			line = strings.TrimSuffix(line, "\n")
			if notice != nil {
				notice(line)
			}
			o.all.mu.Lock()
			switch {
			case !o.all.plain:
				_, _ = io.WriteString(to, prefix+terminal.Lines(line)+"\n")
			case toErr: // forward only the JSON logs, not the children's ready lines
				_, _ = io.WriteString(to, line+"\n")
			}
			o.all.mu.Unlock()
		}
		if err != nil {
			return
		}
	}
}
