package engine

import "github.com/rocketcycle/rocketcycle/internal/engine/cache"

// Preload caches rows that no transaction has asked for, except those that may be out of date. It evicts nothing:
// it stops at the first row that does not fit in the cache, and reports whether there was one.
func (e *Engine) Preload(offers []Offer) (full bool) {
	install := func(o Offer) { e.loader.offer(o, (*cache.Table).Preload) }
	e.guard(func() { full = preload(offers, e.env.cfg.CacheBytes-e.env.cache.Bytes(), install) })
	return full
}

// preload passes rows to install until they exceed room bytes, and reports whether they did.
func preload(offers []Offer, room int64, install func(Offer)) (full bool) {
	for _, o := range offers {
		room -= cache.SizeOf(o.Key, o.Instance)
		if room < 0 {
			return true
		}
		install(o)
	}
	return false
}
