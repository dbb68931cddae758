package engine

// A direct run that gives up has wasted about as much as one that ends has saved. Requests therefore skip it while most
// of their kind give up, as when a function spans workers, or its instances do not fit into the cache.
const (
	// maxLosses is the lead of the runs that give up over those that end at which skipping begins.
	maxLosses = 8
	// skippedRuns is the number of requests that then skip the direct run, before one tries it again.
	skippedRuns = 32
)

// backoff tracks the direct runs of one function, or of the single commands in one partition.
type backoff struct{ losses, skipping int }

// skips reports whether a request is to skip the direct run.
func (b *backoff) skips() bool {
	if b.skipping == 0 {
		return false
	}
	b.skipping--
	return true
}

// note records whether a direct run has ended its transaction.
func (b *backoff) note(ended bool) {
	switch {
	case ended:
		b.losses = max(b.losses-1, 0)
	case b.losses < maxLosses:
		b.losses++
	default:
		b.skipping = skippedRuns
	}
}
