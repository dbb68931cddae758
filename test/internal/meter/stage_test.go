package meter

import "testing"

// The workloads of the workers have tests of their own.
func TestStagesRun(t *testing.T) {
	for _, s := range Stages()[len(Workloads()):] {
		t.Run(s.Name, func(t *testing.T) {
			calls := ""
			n, err := s.Run(func() { calls += "begin " }, func() { calls += "end" })
			if err != nil || n == 0 || calls != "begin end" {
				t.Errorf("got %d transactions, the calls %q, and %v", n, calls, err)
			}
		})
	}
}
