package meter

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// timedPerBatch is about how many functions and single commands of a batch are timed.
const timedPerBatch = 8

// observer implements engine.Observer. It samples and reads the clock like the stepRecorder of package processor, and
// must follow changes to that. It fills no histograms.
type observer struct {
	// runs counts the outermost executions of the batch, and stride is how many of them share one measurement.
	runs, stride int
	// running holds the starts of the running executions that are timed.
	running   []time.Time
	durations []time.Duration
}

func (o *observer) Started(*rkcyv1.Visit) (timed bool) {
	if len(o.running) == 0 {
		o.runs++
		if o.stride > 1 && o.runs%o.stride != 0 {
			return false
		}
	}
	o.running = append(o.running, time.Now())
	return true
}

func (o *observer) Finished(*engine.Execution) {
	last, ended := len(o.running)-1, time.Now()
	o.durations = append(o.durations, ended.Sub(o.running[last]))
	o.running = o.running[:last]
}

func (o *observer) endBatch() {
	o.stride = o.runs / timedPerBatch
	o.runs = 0
	o.durations = o.durations[:0]
}
