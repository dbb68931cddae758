package cli_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// awaitShares waits until the status is green, and its workers own the given numbers of partitions.
func (s servers) awaitShares(t *testing.T, want ...int) {
	t.Helper()
	testkit.Eventually(t, fmt.Sprint("the processors own ", want), func() error {
		r := s.game(t.Context(), "status", "-f", s.file, "--json")
		if r.code != 0 {
			return fmt.Errorf("exit code %d: %s %s", r.code, r.out, r.err)
		}
		var got []int
		for _, w := range decodeJSON[struct {
			Workers []struct {
				Partitions int
				Standby    bool
			}
		}](t, r.out).Workers {
			if got = append(got, w.Partitions); w.Standby != (w.Partitions == 0) {
				return fmt.Errorf("a worker is %+v", w)
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			return fmt.Errorf("they own %v", got)
		}
		return nil
	})
}

func TestUpdateChangesNumberOfActiveProcessors(t *testing.T) {
	t.Parallel()
	one := newServers(t)
	all := one.with(t, allActive)
	one.want(t, 0, nil, "platform", "update")
	one.want(t, 0, nil, "db", "migrate")
	one.want(t, 2, []string{"active_processors is 1", "remove --concern"}, "run", "--role", "process", "--concern", "player")
	one.node(t, node.Roles{Processor: true, Storage: true})
	standby, _ := one.node(t, node.Roles{Processor: true, Edge: true})
	one.awaitShares(t, 0, 8)
	one.want(t, 0, []string{"STANDBY"}, "status")
	anna(t, connect(t, standby))

	all.want(t, 0, []string{"active_processors: all instead of 1", "platform.slot.0002"}, "platform", "update")
	all.awaitShares(t, 4, 4)

	// The processors return to slots when the processor that serves only some Concerns has left.
	_, stop := all.node(t, node.Roles{Processor: true}, "character")
	all.awaitShares(t, 2, 3, 3)
	stop()
	one.want(t, 0, []string{"active_processors: 1 instead of all"}, "platform", "update")
	one.awaitShares(t, 0, 8)
}
