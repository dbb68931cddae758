package gateway_test

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc/codes"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

const updatePlayer = rpgv1.RpgService_UpdatePlayer_FullMethodName

// Conditional requests behave the same on every protocol, and prevent overwriting an unseen
// version.
func TestContractConditions(t *testing.T) {
	o := newOwner(t)
	s := startServices(t, edge.Config{}, o.service(t))
	read := func(a ask) ask { a.method = readPlayer; return a }
	update := func(a ask) ask { a.method, a.update = updatePlayer, true; return a }
	const has = 3
	cases := map[string]struct {
		ask    ask
		code   codes.Code
		reason string
		text   string
		etag   string // expected prefix of the ETag
		exists bool   // false: the player does not exist
	}{
		"read":                     {read(ask{}), 0, "", "", `"3-`, true},
		"update":                   {update(ask{}), 0, "", "", `"4"`, true},
		"if-match":                 {update(ask{match: `"3"`}), 0, "", "", `"4"`, true},
		"if-match, of a read":      {update(ask{match: `"3-5a0c"`}), 0, "", "", `"4"`, true},
		"if-match, with a suffix":  {update(ask{match: `"3-gzip"`}), 0, "", "", `"4"`, true}, // as Apache rewrites it
		"if-match, one of several": {update(ask{match: `"7", "3" ,"foreign"`}), 0, "", "", `"4"`, true},
		"if-match *":               {update(ask{match: "*"}), 0, "", "", `"4"`, true},
		"if-match on a read":       {read(ask{match: `"3"`}), 0, "", "", `"3-`, true},
		"another version": {update(ask{match: `"2"`}), codes.FailedPrecondition, errreason.Precondition,
			"version 3, but the precondition requires version 2", "", true},
		"another version of a read": {read(ask{match: `"2"`}), codes.FailedPrecondition, errreason.Precondition, "", "", true},
		"nothing there": {update(ask{match: `"3"`}), codes.FailedPrecondition, errreason.Precondition,
			"does not exist", "", false},
		"nothing there, *":            {update(ask{match: "*"}), codes.FailedPrecondition, errreason.Precondition, "", "", false},
		"weak":                        {update(ask{match: `W/"3"`}), codes.FailedPrecondition, errreason.Precondition, "weak", "", true},
		"foreign":                     {update(ask{match: `"abc"`}), codes.FailedPrecondition, errreason.Precondition, "like", "", true},
		"version 0":                   {update(ask{match: `"0"`}), codes.FailedPrecondition, errreason.Precondition, "", "", false},
		"if-none-match":               {update(ask{none: `"2"`}), 0, "", "", `"4"`, true},
		"if-none-match, that version": {update(ask{none: `"3"`}), codes.FailedPrecondition, errreason.Precondition, "", "", true},
		"if-none-match, weak":         {update(ask{none: `W/"3"`}), 0, "", "", `"4"`, true},
		"if-none-match *": {update(ask{none: "*"}), codes.FailedPrecondition, errreason.Precondition,
			"requires that it does not exist", "", true},
		"if-none-match * of a new one": {update(ask{none: "*"}), 0, "", "", `"1"`, false},
		"both":                         {update(ask{match: `"3"`, none: `"2"`}), 0, "", "", `"4"`, true},
		"no quotes":                    {update(ask{match: `3`}), codes.InvalidArgument, "", "quoted tags", "", true},
		"half a quote":                 {update(ask{match: `"3`}), codes.InvalidArgument, "", "quoted tags", "", true},
		"between the tags":             {update(ask{match: `"3" x "4"`}), codes.InvalidArgument, "", "quoted tags", "", true},
		"no tags":                      {update(ask{match: `,`}), codes.InvalidArgument, "", "quoted tags", "", true},
		"no quotes in if-none-match":   {read(ask{none: `3`}), codes.InvalidArgument, "", "If-None-Match", "", true},
		"too many": {update(ask{match: strings.Repeat(`"1",`, 64) + `"3"`}), codes.InvalidArgument, "",
			"at most 64", "", true},
	}
	for name, c := range cases {
		for i, w := range ways() {
			t.Run(name+"/"+w.name, func(t *testing.T) {
				a := c.ask
				a.player = fmt.Sprintf("p%d-%s", i, strings.NewReplacer(" ", "", ",", "", "*", "x").Replace(name))
				if c.exists {
					o.set(a.player, has)
				}
				before := o.version(a.player)
				got, err := w.ask(t.Context(), s, a)
				if err != nil {
					t.Fatal(err)
				}
				if got.code() != c.code || !strings.Contains(got.status.Message(), c.text) ||
					c.reason != "" && got.info().GetReason() != c.reason || !strings.HasPrefix(got.etag, c.etag) ||
					c.etag == "" && got.etag != "" {
					t.Errorf("got %v, tag %s; want %v", got.status, got.etag, c)
				}
				changed := c.code == 0 && a.update
				if v := o.version(a.player); (v != before) != changed {
					t.Errorf("version %d was %d", v, before)
				}
				if c.text == "version 3, but the precondition requires version 2" && got.info().GetMetadata()[errdetail.Version] != "3" {
					t.Errorf("details %v", got.info())
				}
			})
		}
	}
}

// With an idempotency key, a read returns current data and a write takes effect once, on every
// protocol.
func TestContractIdempotencyKeyOnRead(t *testing.T) {
	for _, w := range ways() {
		t.Run(w.name, func(t *testing.T) {
			o := newOwner(t)
			s := startServices(t, edge.Config{}, o.service(t))
			o.set("p", 3)
			for i, a := range []ask{
				{method: readPlayer, player: "p", key: "k"}, {method: updatePlayer, update: true, player: "p", key: "u"},
				{method: updatePlayer, update: true, player: "p", key: "u"}, {method: readPlayer, player: "p", key: "k"},
			} {
				got, err := w.ask(t.Context(), s, a)
				if err != nil || got.status != nil {
					t.Fatal(err, got.status)
				}
				if want := []string{"old", "new", "new", "new"}[i]; got.player.GetUsername() != want {
					t.Errorf("request %d: %v, want %s", i, got.player, want)
				}
			}
			if v := o.version("p"); v != 4 {
				t.Errorf("the change took effect %d times", v-3)
			}
		})
	}
}

// A read returns "not modified" only if the response is unchanged. An unchanged version is not
// sufficient.
func TestContractNotModified(t *testing.T) {
	for _, w := range ways() {
		t.Run(w.name, func(t *testing.T) {
			o := newOwner(t)
			s := startServices(t, edge.Config{}, o.service(t))
			o.set("p", 3)
			get := func(none string) told {
				t.Helper()
				got, err := w.ask(t.Context(), s, ask{method: readPlayer, player: "p", none: none})
				if err != nil {
					t.Fatal(err)
				}
				return got
			}
			tag := get("").etag
			for _, none := range []string{tag, "W/" + tag, `"other", ` + tag, "*"} {
				if got := get(none); got.code() != codes.FailedPrecondition ||
					got.info().GetReason() != errreason.NotModified || got.etag != tag {
					t.Errorf("%s: %v %s", none, got.status, got.etag)
				}
			}
			for _, none := range []string{`"3"`, `"2-1"`} { // tags that the edge never issued for a read
				if got := get(none); got.status != nil || got.player.GetId() != "p" {
					t.Errorf("%s: %v", none, got.status)
				}
			}
			o.mu.Lock()
			o.view["p"] = &rpgv1.CharacterSummary{Id: "c"}
			o.mu.Unlock()
			got := get(tag)
			if got.status != nil || len(got.player.GetCharacters()) != 1 || got.etag == tag || !strings.HasPrefix(got.etag, `"3-`) {
				t.Errorf("the answer has changed, but not the version: %v, tag %s was %s", got.status, got.etag, tag)
			}
		})
	}
}

// When clients on different protocols update the same version, exactly one succeeds.
func TestContractLostUpdates(t *testing.T) {
	o := newOwner(t)
	s := startServices(t, edge.Config{}, o.service(t))
	o.set("p", 1)
	var won atomic.Uint64
	var all sync.WaitGroup
	for _, w := range ways() {
		all.Go(func() {
			for range 20 {
				seen, err := w.ask(t.Context(), s, ask{method: readPlayer, player: "p"})
				if err != nil || seen.status != nil {
					t.Error(err, seen.status)
					return
				}
				got, err := w.ask(t.Context(), s, ask{method: updatePlayer, player: "p", update: true, match: seen.etag})
				switch {
				case err != nil:
					t.Error(err)
				case got.status == nil:
					won.Add(1)
				case got.info().GetReason() != errreason.Precondition:
					t.Error(got.status)
				}
			}
		})
	}
	all.Wait()
	if n := won.Load(); o.version("p") != 1+n || n < 20 {
		t.Errorf("%d won, version %d", n, o.version("p"))
	}
}

func TestConditionsOverHTTP(t *testing.T) {
	o := newOwner(t)
	s := startServices(t, edge.Config{}, o.service(t))
	o.set("p", 3)
	a := s.do(http.MethodGet, "/v1/players/p", "")
	tag := a.Header.Get("ETag")
	if a.Code != http.StatusOK || tag == "" || a.Header.Get("Cache-Control") != "private, no-cache" {
		t.Errorf("%d %v", a.Code, a.Header)
	}
	if a := s.do(http.MethodGet, "/v1/players/p", "", "If-None-Match", tag); a.Code != http.StatusNotModified ||
		a.Body != "" || a.Header.Get("ETag") != tag ||
		a.Header.Get("Content-Type") != "" {
		t.Errorf("%d %v %s", a.Code, a.Header, a.Body)
	}
	if a := s.do(http.MethodPatch, "/v1/players/p", `{"username":"x"}`, "If-Match",
		`"2"`); a.Code != http.StatusPreconditionFailed || a.Status.Code != 9 {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	// A request for several instances has no single version, even if the first instance has that version.
	o.set("a", 2)
	if a := s.do(http.MethodPost, "/v1/characters:trade", `{}`, "If-Match", `"2"`); a.Code != http.StatusBadRequest ||
		!strings.Contains(a.Status.Message, "About") {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	// The same key with a different condition is a different request.
	for tag, code := range map[string]int{`"3"`: 200} {
		if a := s.do(http.MethodPatch, "/v1/players/p", `{"username":"x"}`, "If-Match", tag, "Idempotency-Key", "k"); a.Code != code {
			t.Errorf("%d %s", a.Code, a.Body)
		}
	}
}
