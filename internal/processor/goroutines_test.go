package processor

import (
	"bytes"
	"runtime/debug"
	"testing"
	"testing/synctest"
)

func TestGoroutinesAreReusedOnceIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g goroutines
		ids, seen := make(chan string), map[string]bool{}
		for range 10 {
			for range 2 {
				g.run(t.Context(), func() { ids <- string(bytes.Fields(debug.Stack())[1]) })
			}
			for range 2 {
				seen[<-ids] = true
			}
			synctest.Wait()
		}
		if len(seen) != 2 {
			t.Errorf("two functions at a time have used %d goroutines", len(seen))
		}
	})
}
