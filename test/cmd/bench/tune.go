package main

// defaultConnections is the size of a baseline's pool where the load does not fill it.
const defaultConnections = 32

// poolSizes returns the numbers of connections from which a baseline gets the best. A large pool can use more cores and
// share disk syncs, but on a hot row its connections spend their time waking each other.
// Between zones, a connection spends most of its time waiting for the network, so it takes more to fill the cores.
func (r *runner) poolSizes() []int {
	return choose(r.inZones(), []int{2, 4, 8, 32, 64, 128, 256}, []int{2, 4, 8, 32})
}

// batchCounts returns the numbers of concurrent batches from which group commit gets the best.
func (r *runner) batchCounts() []int {
	return choose(r.inZones(), []int{1, 2, 4, 8}, []int{1, 2, 4})
}

// tune returns the value of a baseline's setting that gives the highest rate, as the baseline's author would choose it.
// A smoke test takes the first value.
func (r *runner) tune(workload, setting string, values []int, rateWith func(int) (float64, error)) (best int, err error) {
	if r.o.Quick {
		return values[0], nil
	}
	highest := 0.0
	for _, value := range values {
		rate, err := rateWith(value)
		if err != nil {
			return 0, err
		}
		logf("%-34s tuning: %.0f/s with %d %s", workload, rate, value, setting)
		if rate > highest {
			best, highest = value, rate
		}
	}
	r.record(workload+": the baseline's best number of "+setting, float64(best))
	return best, nil
}
