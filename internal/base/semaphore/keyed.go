// Package semaphore limits how much of a shared resource one key, such as a user, can hold at a time.
package semaphore

import (
	"context"
	"sync"
)

// Keyed is a counting semaphore for each key. Only keys that hold or await a permit use memory. It is safe for
// concurrent use.
type Keyed[K comparable] struct {
	// Permits is the number of permits for each key. It must be positive, and must not change after the first Acquire.
	Permits int

	mu    sync.Mutex
	byKey map[K]*entry
}

// entry is the semaphore of one key.
type entry struct {
	held chan struct{}
	// callers counts the callers that hold or await a permit. Keyed.mu guards it.
	callers int
}

// Acquire waits for one of the key's permits. If it succeeds, the caller must call release exactly once. If ctx is done
// first, it returns context.Cause(ctx).
func (s *Keyed[K]) Acquire(ctx context.Context, key K) (release func(), err error) {
	e := s.join(key)
	select {
	case e.held <- struct{}{}:
		return func() {
			<-e.held
			s.leave(key, e)
		}, nil
	case <-ctx.Done():
		s.leave(key, e)
		return nil, context.Cause(ctx)
	}
}

func (s *Keyed[K]) join(key K) *entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byKey == nil {
		s.byKey = map[K]*entry{}
	}
	e := s.byKey[key]
	if e == nil {
		e = &entry{held: make(chan struct{}, s.Permits)}
		s.byKey[key] = e
	}
	e.callers++
	return e
}

func (s *Keyed[K]) leave(key K, e *entry) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e.callers--
	if e.callers == 0 {
		delete(s.byKey, key)
	}
}
