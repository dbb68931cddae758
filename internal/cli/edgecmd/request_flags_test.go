package edgecmd_test

import (
	"strings"
	"testing"
)

// The precondition and async flags become request metadata.
func TestRequestFlagsBecomeMetadata(t *testing.T) {
	s := serve(t, rpg())
	for _, c := range []struct {
		args             []string
		match, none, how string
	}{
		{nil, "", "", ""},
		{[]string{"--if-match", "3"}, `"3"`, "", ""},
		{[]string{"--if-match", `"3-5a0c"`, "--if-none-match", "*"}, `"3-5a0c"`, "*", ""},
		{[]string{"--async"}, "", "", "respond-async"},
		{[]string{"--async", "--wait", "5s"}, "", "", "respond-async, wait=5"},
	} {
		if o := s.run(t, rpg(), append([]string{"update", "player", "id=p", "username=x"}, c.args...)...); o.code != 0 {
			t.Errorf("%v: exit %d %s", c.args, o.code, o.err)
		}
		s.mu.Lock()
		header := s.header
		s.mu.Unlock()
		for key, want := range map[string]string{"if-match": c.match, "if-none-match": c.none, "prefer": c.how} {
			if got := strings.Join(header.Get(key), ";"); got != want {
				t.Errorf("%v: %s is %q", c.args, key, got)
			}
		}
	}
	for _, args := range [][]string{
		{"--if-match", "x"}, {"--if-none-match", "-1"}, {"--wait", "5s"}, {"--async", "--wait", "1500ms"},
		{"--async", "--wait", "-1s"},
	} {
		if o := s.run(t, rpg(), append([]string{"update", "player", "id=p", "username=x"}, args...)...); o.code != 2 {
			t.Errorf("%v: exit %d %s", args, o.code, o.err)
		}
	}
}
