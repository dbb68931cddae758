package client_test

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"google.golang.org/grpc"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// owner is an edge that redirects each key to a configured address. It serves the key itself if
// that address is empty.
type owner struct {
	*game
	name  string
	where func(key string) (addr string)
	asked []string
}

func (o *owner) Read(_ context.Context, in *edgev1.ReadRequest) (*edgev1.ReadResponse, error) {
	out := &edgev1.ReadResponse{}
	for _, k := range in.GetKeys() {
		a := &edgev1.ReadResult{Key: k, Version: 1, Node: o.name}
		text := k
		if in.GetRedirect() {
			if g := o.where(k); g != "" {
				a = &edgev1.ReadResult{Key: k, Error: &rkcyv1.Error{Code: 14, Details: map[string]string{"not_owner": "true"}}}
				if g != "nobody" {
					a.Error.Details["owner_grpc"] = g
				}
				text += " elsewhere"
			}
		} else {
			text += " for the caller"
		}
		o.asked = append(o.asked, text)
		out.Results = append(out.Results, a)
	}
	return out, nil
}

// The client follows up to three redirects. It falls back to the edge if the owner is unknown or
// unreachable, or if the redirects loop.
func TestAskOwners(t *testing.T) {
	one, two := &owner{game: &game{}, name: "one"}, &owner{game: &game{}, name: "two"}
	serveOwner := func(o *owner) *running {
		return serveServices(t, edge.Config{}, func(r grpc.ServiceRegistrar) {
			rpgv1.RegisterRpgServiceServer(r, o)
			edgev1.RegisterReadServiceServer(r, o)
		})
	}
	at1, at2 := serveOwner(one), serveOwner(two)
	hops := 0
	one.where = func(key string) string {
		switch key {
		case "nobody's":
			return "nobody"
		case "away":
			return "127.0.0.1:1"
		case "two's", "circle":
			return at2.GRPCAddr()
		}
		return ""
	}
	two.where = func(key string) string {
		if key == "circle" {
			hops++
			return at1.GRPCAddr()
		}
		return ""
	}
	c := connectWith(t, client.Config{AskOwners: true}, at1)
	keys := []string{"one's", "nobody's", "two's", "away", "circle"}
	answers, err := c.Read(t.Context(), "player", keys...)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for i, a := range answers {
		if a.GetKey() != keys[i] || a.GetError() != nil {
			t.Errorf("%d: %v", i, a)
		}
		got = append(got, fmt.Sprint(a.GetKey(), " of ", a.GetNode()))
	}
	if !slices.Equal(got, []string{"one's of one", "nobody's of one", "two's of two", "away of one", "circle of one"}) {
		t.Errorf("%q", got)
	}
	for _, k := range []string{"nobody's", "away", "circle"} {
		if !slices.Contains(one.asked, k+" for the caller") {
			t.Errorf("%s: %q", k, one.asked)
		}
	}
	if slices.Contains(two.asked, "two's for the caller") || hops != 2 {
		t.Errorf("asked %q, %d turns", two.asked, hops)
	}
}
