package pgclient

import (
	"slices"
	"testing"
)

func TestSplitStatements(t *testing.T) {
	for script, want := range map[string][]string{
		" ; -- a;\n /* b; */":               nil,
		"a;b ;\n c":                         {"a", "b", "c"},
		"-- it's\na -- b;\n c; d":           {"a -- b;\n c", "d"},
		"a /* b /* c; */ d; */; e":          {"a /* b /* c; */ d; */", "e"},
		`a ';''\'; "b;""c"; d`:              {`a ';''\'`, `"b;""c"`, "d"},
		`a E'\';''\\'; date'\'; b`:          {`a E'\';''\\'`, `date'\'`, "b"},
		"a $$;$$; b $x$ $$; $x$; c$d$; $1;": {"a $$;$$", "b $x$ $$; $x$", "c$d$", "$1"},
		"a; /* open":                        {"a", "/* open"},
		"a; $x$ é\xff":                      {"a", "$x$ é\xff"},
	} {
		var got []string
		for _, s := range SplitStatements(script) {
			got = append(got, s.Text)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%q: got %q, want %q", script, got, want)
		}
	}
}

func TestRejectSessionState(t *testing.T) {
	for script, want := range map[string]bool{
		"SELECT 1;\n-- why\nset lock_timeout = '1s'":              true,
		"SET SESSION AUTHORIZATION other":                         true,
		"SET localized.name = 1":                                  true,
		"SELECT pg_catalog.set_config('search_path', '', false)":  true,
		"SELECT pg_advisory_lock(1)":                              true,
		"SELECT pg_try_advisory_lock_shared (1)":                  true,
		"SELECT set_config('a', lower(trim(b)), false)":           true,
		"SELECT set_config('a','b',true), coalesce(x, false)":     false,
		"SELECT set_config('a', f(g(x, false), false), true)":     false,
		"PREPARE q AS SELECT 1":                                   true,
		"PREPARE TRANSACTION 'a'":                                 false,
		"CREATE TEMP TABLE a (n int)":                             true,
		"CREATE LOCAL TEMPORARY TABLE a () ON COMMIT DELETE ROWS": true,
		"CREATE OR REPLACE TEMP VIEW a AS SELECT 1":               true,
		"CREATE TEMP TABLE a (n int) ON COMMIT DROP":              false,
		"CREATE TABLE temp (n int)":                               false,
		"LISTEN news":                                             true,
		"SET /* here */ LOCAL lock_timeout = '1s'":                false,
		"SET CONSTRAINTS ALL DEFERRED; SET TRANSACTION READ ONLY": false,
		"UPDATE a\nSET n = 1":                                     false,
		"ALTER ROLE a SET search_path = b":                        false,
		"SELECT set_config('jit', 'false', true), '; SET a = 1'":  false,
		"SELECT pg_advisory_xact_lock(1)":                         false,
	} {
		if err := RejectSessionState(script); (err != nil) != want {
			t.Errorf("%q: error %v, want one: %v", script, err, want)
		}
	}
}
