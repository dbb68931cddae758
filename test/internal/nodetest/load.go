package nodetest

import (
	"slices"
	"sync"
	"testing"
	"time"
)

// Pace slows a background client down with -short. At full speed, clients occupy every core for as
// long as their test waits for something else.
func Pace() {
	if testing.Short() {
		time.Sleep(50 * time.Millisecond)
	}
}

// Concurrently calls do with the numbers below n from six goroutines, and returns the sorted results.
func Concurrently(t *testing.T, n int64, do func(i int64) (int64, error)) []int64 {
	t.Helper()
	const clients = 6
	results := make([]int64, n)
	var g sync.WaitGroup
	for client := range int64(clients) {
		g.Go(func() {
			for i := client; i < n; i += clients {
				var err error
				results[i], err = do(i)
				if err != nil {
					t.Errorf("call %d: %v", i, err)
				}
			}
		})
	}
	g.Wait()
	slices.Sort(results)
	return results
}
