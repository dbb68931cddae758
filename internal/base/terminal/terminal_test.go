package terminal_test

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
)

// hostile contains line breaks, a tab, 7-bit and 8-bit terminal control sequences, a bidirectional
// override and invalid UTF-8.
const hostile = "a\nb\r\tc\x1b[31m\u009b2J\u202e\u2028\xff"

const harmless = `a\nb\r\tc\x1b[31m\u009b2J\u202e\u2028` + "\uFFFD"

type named string

func (n named) String() string { return "<" + string(n) + ">" }

func TestArgumentsAddNoLines(t *testing.T) {
	for _, c := range []struct {
		format string
		args   []any
		want   string
	}{
		{"%s\t%d\n", []any{hostile, 7}, harmless + "\t7\n"},
		{"%v|%v|%s\n", []any{errors.New(hostile), []string{hostile}, named(hostile)},
			harmless + "|[" + harmless + "]|<" + harmless + ">\n"},
		{"%q %-5s|%-*s|%04d", []any{"a\nb", "x", 3, "y", uint32(5)}, `"a\nb" x    |y  |0005`},
		{"%+v", []any{struct{ A string }{hostile}}, "{A:" + harmless + "}"},
		{"Zoë 日本 \x1b[0m", nil, "Zoë 日本 \x1b[0m"}, // the format string is trusted
	} {
		var b strings.Builder
		if _, err := terminal.Fprintf(&b, c.format, c.args...); err != nil || b.String() != c.want {
			t.Errorf("%q: %q, want %q (%v)", c.format, b.String(), c.want, err)
		}
	}
}

func TestLines(t *testing.T) {
	if got, want := terminal.Lines("one\ntwo\x1b\n\tthree\n    four\tfive\n"), "one\ntwo\\x1b\n  three\n    four\\tfive\n"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

// JSON output decodes to the same value and contains no control characters.
func TestJSON(t *testing.T) {
	text := strings.ToValidUTF8(hostile, "") + "\U000E0001"
	var b strings.Builder
	if err := terminal.WriteJSON(&b, []string{text}); err != nil {
		t.Fatal(err)
	}
	var back []string
	if err := json.Unmarshal([]byte(b.String()), &back); err != nil || back[0] != text {
		t.Errorf("%q, %v", back, err)
	}
	if strings.Count(b.String(), "\n") != 1 || strings.ContainsAny(b.String(), "\x1b\u009b\u202e\u2028\U000E0001") {
		t.Errorf("not escaped: %q", b.String())
	}
}
