package node

import (
	"testing"

	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

func TestOnlyPublicEdgeDelaysItsDrain(t *testing.T) {
	for addr, want := range map[string]bool{"127.0.0.1:11370": false, "localhost:0": false, "0.0.0.0:11370": true, ":80": true} {
		if got := (Security{}).Edge(&platformv1.Edge{Http: &addr}).DrainDelay; (got > 0) != want {
			t.Errorf("an edge on %s has the delay %v", addr, got)
		}
	}
}
