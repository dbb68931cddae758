package gateway_test

import (
	"context"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Preferences are honored and reported on every protocol.
func TestContractPrefer(t *testing.T) {
	update := func(a ask) ask { a.method, a.update, a.player = updatePlayer, true, "p"; return a }
	cases := map[string]struct {
		ask     ask
		hold    bool // the transaction does not finish
		code    codes.Code
		text    string
		applied string
		pending bool
	}{
		"nothing":             {update(ask{}), false, 0, "", "", false},
		"async":               {update(ask{prefer: "respond-async"}), true, 0, "", "respond-async", true},
		"async, others":       {update(ask{prefer: `handling=strict, Respond-Async;x=1, foo="bar"`}), true, 0, "", "respond-async", true},
		"async and no wait":   {update(ask{prefer: "respond-async, wait=0"}), true, 0, "", "respond-async, wait=0", true},
		"async, ends in time": {update(ask{prefer: "respond-async, wait=60"}), false, 0, "", "wait=60", false},
		"async, does not":     {update(ask{prefer: "respond-async, wait=1"}), true, 0, "", "respond-async, wait=1", true},
		"wait":                {update(ask{prefer: "wait=60"}), false, 0, "", "wait=60", false},
		"wait in quotes":      {update(ask{prefer: `wait="60", wait=1`}), false, 0, "", "wait=60", false},
		"wait passes":         {update(ask{prefer: "wait=1"}), true, codes.DeadlineExceeded, "no response", "wait=1", false},
		"a read":              {ask{method: readPlayer, player: "p", prefer: "respond-async"}, false, 0, "", "", false},
		"refused": {update(ask{prefer: "respond-async, wait=60", match: `"1"`}), false, codes.FailedPrecondition,
			"", "wait=60", false},
		"no number":             {update(ask{prefer: "wait=soon"}), false, codes.InvalidArgument, "whole number", "", false},
		"no time":               {update(ask{prefer: "wait=0"}), false, codes.InvalidArgument, "positive whole number", "", false},
		"negative":              {update(ask{prefer: "wait=-1"}), false, codes.InvalidArgument, "whole number", "", false},
		"with an impossible if": {update(ask{prefer: "respond-async", match: `"x"`}), false, codes.FailedPrecondition, "", "", false},
	}
	for name, c := range cases {
		for _, w := range ways() {
			t.Run(name+"/"+w.name, func(t *testing.T) {
				t.Parallel()
				o := newOwner(t)
				s := startServices(t, edge.Config{}, o.service(t))
				o.set("p", 3)
				if c.hold {
					o.holdAnswers()
				}
				got, err := w.ask(t.Context(), s, c.ask)
				if err != nil {
					t.Fatal(err)
				}
				if got.code() != c.code || !strings.Contains(got.status.Message(), c.text) || got.applied != c.applied ||
					got.pending != c.pending {
					t.Errorf("%v, %q, pending %v; want %v", got.status, got.applied, got.pending, c)
				}
				_, err = txn.ParseID(got.txnID)
				if c.pending && (err != nil || got.location != "/v1/txns/"+got.txnID || o.version("p") != 4) {
					t.Errorf("transaction %q at %q, version %d", got.txnID, got.location, o.version("p"))
				}
				if !c.pending && got.location != "" {
					t.Errorf("location %q", got.location)
				}
				o.release()
			})
		}
	}
}

func TestPreferOverHTTP(t *testing.T) {
	o := newOwner(t)
	s := startServices(t, edge.Config{}, o.service(t))
	o.holdAnswers()
	a := s.do(http.MethodPatch, "/v1/players/p", `{"username":"x"}`, "Prefer", "respond-async")
	if a.Code != http.StatusAccepted || a.Header.Get("Preference-Applied") != "respond-async" ||
		a.Header.Get("Location") != "/v1/txns/"+a.Header.Get("Rkcy-Txn-Id") || !strings.Contains(a.Body, a.Header.Get("Location")) {
		t.Errorf("%d %v %s", a.Code, a.Header, a.Body)
	}
}

// readsFirst is a service whose method reads before it writes.
type readsFirst struct{ *owned }

func (s readsFirst) UpdatePlayer(ctx context.Context, in *rpgv1.UpdatePlayerRequest) (*rpgv1.Player, error) {
	if _, err := s.ReadPlayer(ctx, &rpgv1.ReadPlayerRequest{Id: in.GetPlayer().GetId()}); err != nil {
		return nil, err
	}
	return s.owned.UpdatePlayer(ctx, in)
}

// Pending identifies the asynchronous transaction, not an earlier one that finished.
func TestPreferAfterARead(t *testing.T) {
	o := newOwner(t)
	service := o.service(t)
	service.Register = registers(readsFirst{&owned{runner: dispatch.Runner{Runner: o}}})
	s := startServices(t, edge.Config{}, service)
	a := s.do(http.MethodPatch, "/v1/players/p", `{"username":"x"}`, "Prefer", "respond-async")
	left := strings.TrimPrefix(a.Header.Get("Location"), "/v1/txns/")
	if a.Code != http.StatusAccepted || len(a.Header.Values("Rkcy-Txn-Id")) != 2 || strings.Count(a.Body, left) != 2 {
		t.Errorf("%d %v %s", a.Code, a.Header, a.Body)
	}
}
