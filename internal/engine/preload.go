package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/engine/cache"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Preload caches rows that no transaction has asked for, except those that may be out of date. It stops at the first
// row for which cache.Table.MakeRoom finds no room, and reports whether there was one.
func (e *Engine) Preload(offers []Offer) (full bool) {
	install := func(t *cache.Table, key string, row *rkcyv1.Instance) {
		full = !t.MakeRoom(cache.SizeOf(key, row))
		if !full {
			t.Preload(key, row)
		}
	}
	e.guard(func() {
		for i := 0; i < len(offers) && !full; i++ {
			e.loader.offer(offers[i], install)
		}
	})
	return full
}
