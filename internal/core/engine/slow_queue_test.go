package engine_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
)

// While the brokers are slow, a transaction that crosses workers holds a hot instance for seconds. The queue then serves
// waiters that are near their deadline. If each of them took the lock only to run out of time, none would commit.
func TestOverloadedQueueKeepsCommittingWhileHopsAreSlow(t *testing.T) {
	for _, commitTime := range []time.Duration{100 * time.Millisecond, 3 * time.Second} {
		c := newTraceCluster(t)
		run := func(command func(*datadriven.TestData), line, input string) {
			name, args, err := datadriven.ParseLine(line)
			c.check(err)
			command(&datadriven.TestData{Cmd: name, CmdArgs: args, Input: input})
		}
		run(c.start, "cluster", "p0 owner=w1 hot=100000\np1 owner=w2 other=0")
		const rounds, measured = 160, 100
		for round := range rounds {
			if round == rounds-measured { // by now, the slow queue is as long as the timeout allows
				c.out.Reset()
			}
			for i := range 3 {
				run(c.submit, fmt.Sprintf("submit T%d DebitFirst from=hot to=other gold=1", 3*round+i), "")
			}
			for _, worker := range []string{"w1", "w2"} {
				c.now = c.now.Add(commitTime)
				run(c.step, "step "+worker, "")
			}
		}
		commits := 0
		for line := range strings.Lines(c.out.String()) {
			if strings.Contains(line, "change") && strings.Contains(line, "other") {
				commits++
			}
		}
		// One transaction fits in each round.
		if commits < measured*9/10 {
			t.Errorf("with commits of %v, %d transactions have committed in %d rounds", commitTime, commits, measured)
		}
	}
}
