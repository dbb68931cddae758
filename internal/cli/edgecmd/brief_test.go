package edgecmd

import "testing"

// A command's summary is a single line, however long its comment is.
func TestBriefReturnsFirstSentence(t *testing.T) {
	for comment, want := range map[string]string{
		"Creates a player.":                                   "Creates a player",
		"Exchanges money in one isolated\ntransaction.":       "Exchanges money in one isolated transaction",
		"Tells how it ended. Results are known for an\nhour.": "Tells how it ended",
		"": "",
	} {
		if got := brief(comment); got != want {
			t.Errorf("%q: %q, want %q", comment, got, want)
		}
	}
}
