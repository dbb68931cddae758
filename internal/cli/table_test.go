package cli

import "testing"

// Lines wider than the terminal are wrapped, and no text is lost.
func TestFold(t *testing.T) {
	for _, c := range []struct {
		width int
		want  string
	}{
		{0, "one two three four five\n6\n"},
		{40, "one two three four five\n6\n"},
		{14, "one two three\n    four five\n6\n"},
		{9, "one two\n    three\n    four\n    five\n6\n"},
	} {
		if got := fold("one two three four five\n6\n", c.width); got != c.want {
			t.Errorf("%d: %q", c.width, got)
		}
	}
	if got := fold("0123456789abcdef\n", 10); got != "0123456789\n    abcdef\n" {
		t.Errorf("%q", got)
	}
}
