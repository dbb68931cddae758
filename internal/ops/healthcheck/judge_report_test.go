package healthcheck

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/health"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestSeveralProcessesNeedTunnels(t *testing.T) {
	const local, public = "127.0.0.1:1", "10.0.0.1:1"
	member := func(id, role, host, tunnel string) *rkcyv1.Member {
		return &rkcyv1.Member{Id: id, Roles: []string{role}, Host: host, Tunnel: tunnel}
	}
	for name, c := range map[string]struct {
		one, other *rkcyv1.Member
		want       bool
	}{
		"one machine":              {member("a", "edge", "x", local), member("b", "process", "x", local), false},
		"no certificate":           {member("a", "edge", "x", ""), member("b", "process", "x", local), true},
		"two machines":             {member("a", "process", "x", public), member("b", "process", "y", public), false},
		"loopback on two machines": {member("a", "process", "x", local), member("b", "process", "y", local), true},
		"a role that needs none":   {member("a", "edge", "x", ""), member("b", "storage", "y", ""), false},
		"the other has crashed":    {member("a", "edge", "x", ""), member("gone", "edge", "y", ""), false},
	} {
		j := &judge{facts: &facts{alive: map[string]bool{"a": true, "b": true}}}
		j.checkTunnels([]*rkcyv1.Member{c.one, c.other})
		if got := len(j.problems) == 1 && health.NoTunnel.Is(j.problems[0]); got != c.want {
			t.Errorf("%s: got %q", name, health.Texts(j.problems))
		}
	}
}
