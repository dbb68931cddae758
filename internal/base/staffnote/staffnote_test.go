package staffnote

import (
	"log/slog"
	"strings"
	"testing"
)

func TestSplit(t *testing.T) {
	note := New("raise %s", "topic[3]")
	for message, want := range map[string][2]string{
		"plain [text]":                           {"plain [text]", ""},
		"full" + note:                            {"full", "raise topic(3)"},
		"buy: full" + note + " (a=b)" + New("x"): {"buy: full (a=b)", "raise topic(3); x"},
		"full" + note[:len(note)-5]:              {"full", "raise topi"},
	} {
		if public, notes := Split(message); public != want[0] || notes != want[1] {
			t.Errorf("%q: got %q and %q, want %q", message, public, notes, want)
		}
	}
}

// A message may quote a client, whose text can imitate any part of a note.
func TestQuotedTextCannotExposeNote(t *testing.T) {
	for n := range len(opening) + 1 {
		for _, text := range []string{opening[:n], opening[n:], opening[:n] + closing, closing + opening[:n]} {
			if public, _ := Split("no key " + text + New("%s secret", text) + text + New("secret")); strings.Contains(public, "secret") {
				t.Errorf("with %q, the end user gets %q", text, public)
			}
		}
	}
}

func TestEndUsersCannotFloodTheLog(t *testing.T) {
	var out strings.Builder
	log := &Log{Logger: slog.New(slog.NewTextHandler(&out, nil))}
	for i := range 1000 {
		if got := log.Withhold("full" + New("remedy%d.", i/10)); got != "full" {
			t.Fatalf("the end user gets %q", got)
		}
	}
	if got := out.String(); strings.Count(got, "\n") != maxLogged || strings.Count(got, "remedy0.") != 1 {
		t.Errorf("the log has %s", got)
	}
}
