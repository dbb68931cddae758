package engine

import "github.com/rocketcycle/rocketcycle/internal/core/engine/cache"

// Preload caches rows that no transaction has asked for, except those that may be out of date. All offers must have the
// given view. It stops at the first row for which cache.Table.MakeRoom finds no room, and reports whether there was one.
func (e *Engine) Preload(view *cache.View, offers []Offer) (full bool) {
	p := e.env.partitionWith(view)
	if p == nil {
		return false
	}
	e.guard(func() {
		for _, o := range offers {
			// Ask for room even if the row is out of date. In a full cache most are, because it evicts all the time, and
			// the preloader would read the whole table without learning that.
			if !p.instances.MakeRoom(cache.SizeOf(o.Key, o.Instance)) {
				full = true
				return
			}
			e.loader.offer(p, o, (*cache.Table).Preload)
		}
	})
	return full
}
