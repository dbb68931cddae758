package main

import (
	"context"
	"testing"

	pb "github.com/rocketcycle/rocketcycle/examples/presence/proto/presence/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
)

func TestOtherServerFindsUserAlsoAfterRestart(t *testing.T) {
	dir, ann := t.TempDir(), &pb.User{Name: "ann"}
	client := func(addr string) pb.PresenceServiceClient {
		return pb.NewPresenceServiceClient(edgetest.Connect(t, addr, "").HTTP())
	}
	for _, restarted := range []bool{false, true} {
		ctx, stop := context.WithCancel(t.Context())
		err := run(ctx, dir, func(first, second string) {
			defer stop()
			if !restarted {
				if _, err := client(first).CheckIn(ctx, ann); err != nil {
					t.Fatal(err)
				}
			}
			other := client(second)
			testkit.Until(t, "the second server finds Ann at the first", func() bool {
				found, _ := other.Find(ctx, ann)
				return found.GetOnline() && found.GetServer() == first
			})
			if found, err := other.Find(ctx, &pb.User{Name: "bob"}); err != nil || found.GetOnline() {
				t.Errorf("Bob: %v, %v", found, err)
			}
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}
