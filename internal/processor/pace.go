package processor

import "time"

// Large batches show that requests are queueing, and that CPU time is better spent on them than on work for which no caller
// waits. Reports, flushes and checkpoints cost the brokers more requests than the commits of such batches do. Their intervals
// therefore grow with the average batch, from stretchResponses responses on, to at most maxStretch times their usual length.
const (
	stretchResponses = 48
	maxStretch       = 3
)

// A pace is the average number of responses in a worker's recent batches.
type pace int

// next returns the pace after another batch. It follows quickly, so that the end of a burst delays few reports.
func (p pace) next(responses int) pace {
	return (3*p + pace(min(responses, 2*maxStretch*stretchResponses))) / 4
}

// after returns the pace of a worker that has been idle for the given time.
func (p pace) after(idle time.Duration) pace {
	if idle >= reportInterval {
		return 0
	}
	return p
}

// stretch returns the length of an interval at this pace.
func (p pace) stretch(usual time.Duration) time.Duration {
	return usual * time.Duration(min(max(p, stretchResponses), maxStretch*stretchResponses)) / stretchResponses
}
