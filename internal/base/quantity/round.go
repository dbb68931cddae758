package quantity

import "time"

// Records, Kafka, PostgreSQL and HTTP count in coarser units than Go does, and the methods of package time round down.
// That is right only for a reading of the clock, so the linter refuses them for anything else. These functions make
// the caller choose:
//
//	a due time, or the end of a period that has been promised   CeilUnixMs    it must not come early
//	a deadline, or a time in the past                           FloorUnixMs   it must not come late
//	any duration                                                CeilMs        a wait must not be shorter than asked,
//	                                                                          and a timeout of 0 often means none

// CeilTime rounds t up to a whole millisecond.
func CeilTime(t time.Time) time.Time { return FloorTime(t.Add(time.Millisecond - 1)) }

// FloorTime rounds t down to a whole millisecond.
func FloorTime(t time.Time) time.Time { return t.Truncate(time.Millisecond) }

// CeilUnixMs returns t in Unix ms, rounded up.
func CeilUnixMs(t time.Time) int64 { return CeilTime(t).UnixMilli() }

// FloorUnixMs returns t in Unix ms, rounded down.
func FloorUnixMs(t time.Time) int64 { return t.UnixMilli() }

// CeilMs returns d in milliseconds, rounded up.
func CeilMs(d time.Duration) int64 { return ceil(d, time.Millisecond) }

// CeilSeconds returns d in seconds, rounded up.
func CeilSeconds(d time.Duration) int64 { return ceil(d, time.Second) }

func ceil(d, unit time.Duration) int64 {
	n := int64(d / unit)
	if d%unit > 0 && d <= Forever-unit { // the result must convert back to a Duration
		n++
	}
	return n
}
