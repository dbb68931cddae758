package processor

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestMissesShareOnlyQueriesThatBeginAfterThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l missLoader
		var queries atomic.Uint64
		// A row's version is the number of the query that has read it.
		query := func(_ context.Context, keys []string) engine.Rows {
			rows, number := engine.Rows{Instances: map[string]*rkcyv1.Instance{}}, queries.Add(1)
			for _, key := range keys {
				rows.Instances[key] = &rkcyv1.Instance{Version: number}
			}
			time.Sleep(time.Second)
			return rows
		}
		var readers sync.WaitGroup
		for i := range 100 {
			begun, key := queries.Load(), strconv.Itoa(i%3)
			ctx, cancel := context.WithCancel(t.Context())
			leaves := i == maxMissQueries // it opens the batch of all later readers
			readers.Go(func() {
				defer cancel()
				rows, ok := l.load(ctx, "a", []string{key}, query)
				if version := rows.Instances[key].GetVersion(); ok == leaves || ok && version <= begun {
					t.Errorf("reader %d came after query %d, and got that of %d: %v", i, begun, version, ok)
				}
			})
			synctest.Wait()
			if leaves {
				time.AfterFunc(time.Millisecond, cancel)
			}
		}
		readers.Wait()
		if n := queries.Load(); n != maxMissQueries+1 {
			t.Errorf("100 misses took %d queries", n)
		}
	})
}
