package engine

import "github.com/rocketcycle/rocketcycle/internal/engine/cache"

// Preload caches rows that no transaction has asked for, except those that may be out of date. It stops at the first
// row for which cache.Table.MakeRoom finds no room, and reports whether there was one.
func (e *Engine) Preload(offers []Offer) (full bool) {
	e.guard(func() {
		for _, o := range offers {
			// Ask for room even if the row is out of date. In a full cache most are, because it evicts all the time, and
			// the preloader would read the whole table without learning that.
			for _, p := range e.env.sorted {
				if p.instances.View() == o.View && !p.instances.MakeRoom(cache.SizeOf(o.Key, o.Instance)) {
					full = true
					return
				}
			}
			e.loader.offer(o, (*cache.Table).Preload)
		}
	})
	return full
}
