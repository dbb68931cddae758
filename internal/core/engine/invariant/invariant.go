// Package invariant reports states of a partition that the engine considers impossible.
//
// A violation is a bug, so the state in memory cannot be trusted. Fail unwinds to the boundary of
// the engine, which discards the batch being built and returns the Violation to the worker. The
// worker then stops the partition.
package invariant

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// Violation is the error for an invariant that does not hold.
type Violation struct {
	// Partition is the process partition whose state is inconsistent.
	Partition logrecord.TopicPartition
	// Message describes the inconsistency.
	Message string
}

func (v *Violation) Error() string {
	return fmt.Sprintf("invariant violated in %s[%d]: %s", v.Partition.Topic, v.Partition.Partition, v.Message)
}

// Fail panics with a *Violation. Callers test the condition themselves, so that the arguments are
// evaluated only on failure.
func Fail(tp logrecord.TopicPartition, format string, args ...any) {
	panic(&Violation{tp, fmt.Sprintf(format, args...)})
}

// Catch calls f and returns the violation that ended it, or nil. Other panics pass through.
func Catch(f func()) (v *Violation) {
	defer func() {
		if r := recover(); r != nil {
			var ok bool
			if v, ok = r.(*Violation); !ok {
				panic(r)
			}
		}
	}()
	f()
	return nil
}
