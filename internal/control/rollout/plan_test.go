package rollout

import (
	"strings"
	"testing"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A release that lacks a field starts whatever the published rule says about that field.
func TestWithheldFieldDoesNotCloseTheWayBack(t *testing.T) {
	have := &rkcyv1.ConcernConfig{Name: "account", Visibility: []string{"+owner:1", "-writable:2"}}
	for term, want := range map[string]string{
		"-writable:7": "still starts if those fields are new",
		"-private:7":  "still starts if those fields are new",
		"-tenant:7":   "no longer starts",
	} {
		got := visibilityChange(have, &rkcyv1.ConcernConfig{Visibility: []string{"+owner:1", "-writable:2", term}})
		if !strings.Contains(got, term) || !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", term, got, want)
		}
	}
}
