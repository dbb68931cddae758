package registry

import (
	"testing"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The maintenance leader is the longest-running live member, with preference for an admin.
func TestMaintenanceLeaderIsOldestLiveAdmin(t *testing.T) {
	s := &State{members: map[string]*rkcyv1.Member{}}
	for i, m := range []*rkcyv1.Member{
		{Id: "edge", Roles: []string{"edge"}}, {Id: "dead", Roles: []string{"process"}}, {Id: "old", Roles: []string{"storage"}},
		{Id: "young", Roles: []string{"edge", "process"}}, {Id: "admin", Roles: []string{RoleAdmin}},
		{Id: "admin 2", Roles: []string{RoleAdmin}},
	} {
		m.StartedMs = int64(i)
		s.members[m.Id] = m
	}
	for _, c := range []struct {
		alive []string
		want  string
	}{
		{[]string{"edge", "old", "young", "admin 2", "admin"}, "admin"}, {[]string{"edge", "young", "admin 2"}, "admin 2"},
		{[]string{"edge", "young", "old"}, "old"}, {[]string{"young"}, "young"}, {[]string{"edge"}, ""}, {nil, ""},
	} {
		alive := map[string]bool{}
		for _, id := range c.alive {
			alive[id] = true
		}
		if got := s.MaintenanceLeader(alive).GetId(); got != c.want {
			t.Errorf("of %q it is %q, want %q", c.alive, got, c.want)
		}
	}
}
