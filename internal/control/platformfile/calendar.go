package platformfile

import (
	"errors"
	"fmt"
	"strings"
	"time"
	_ "time/tzdata" // a container may have no time zones

	"github.com/robfig/cron/v3"
)

// Calendar evaluates a cron expression in a time zone.
//
// Across daylight saving changes, an expression with explicit hours fires once for each time that
// it names: a skipped time fires when the clocks go forward, and a repeated time fires at its first
// occurrence. An expression with * for the hour follows elapsed time.
type Calendar struct {
	spec *cron.SpecSchedule
	zone *time.Location
}

// anyHour is the bit that the cron parser sets in SpecSchedule.Hour for *.
const anyHour = 1 << 63

// ParseCalendar parses a five-field cron expression, or a descriptor such as @daily, for the named
// IANA time zone.
func ParseCalendar(expression, zone string) (Calendar, error) {
	if strings.Contains(expression, "TZ=") {
		return Calendar{}, errors.New("a cron expression cannot contain a time zone; set time_zone instead")
	}
	parsed, err := cron.ParseStandard(expression)
	if err != nil {
		return Calendar{}, fmt.Errorf("%q is not a valid cron expression: %w", expression, err)
	}
	spec, ok := parsed.(*cron.SpecSchedule)
	if !ok {
		return Calendar{}, fmt.Errorf("%q is an interval, not a calendar; write */5 * * * * for every 5 minutes", expression)
	}
	location, err := time.LoadLocation(zone)
	if err != nil || zone == "Local" {
		return Calendar{}, fmt.Errorf("unknown time zone %q; use a name such as Europe/Berlin", zone)
	}
	c := Calendar{spec, location}
	if c.spec.Location = location; spec.Hour&anyHour == 0 {
		c.spec.Location = time.UTC // evaluate wall-clock times without daylight saving; see instant
	}
	if c.Next(time.Unix(0, 0)).IsZero() {
		return Calendar{}, fmt.Errorf("cron expression %q never fires", expression)
	}
	return c, nil
}

// Next returns the first firing time after the given time, or the zero time if there is none within
// five years.
func (c Calendar) Next(after time.Time) time.Time {
	after = after.In(c.zone)
	if c.spec.Hour&anyHour != 0 {
		return c.spec.Next(after)
	}
	_, offset := after.Zone()
	for clock := after.UTC().Add(time.Duration(offset) * time.Second); ; {
		if clock = c.spec.Next(clock); clock.IsZero() {
			return clock
		}
		if t := c.instant(clock); t.After(after) {
			return t
		}
	}
}

// instant converts a wall-clock time, represented in UTC, to an instant in the calendar's zone.
func (c Calendar) instant(clock time.Time) time.Time {
	t := time.Date(clock.Year(), clock.Month(), clock.Day(), clock.Hour(), clock.Minute(), 0, 0, c.zone)
	start, end := t.ZoneBounds()
	for _, change := range []time.Time{start, end} {
		if change.IsZero() {
			continue
		}
		_, before := change.Add(-1).Zone()
		_, after := change.Zone()
		// past is the wall-clock time, read as UTC, minus the instant of the transition. The transition repeats or
		// skips that time if past lies between the zone's UTC offsets before and after the transition.
		past := clock.Sub(change)
		if low, high := time.Duration(min(before, after))*time.Second, time.Duration(max(before, after))*time.Second; past < low || past >= high {
			continue
		}
		if after > before {
			return change
		}
		return clock.Add(-time.Duration(before) * time.Second).In(c.zone)
	}
	return t
}

// Latest returns the last firing time in (since, now], or the zero time if there is none.
func (c Calendar) Latest(since, now time.Time) (last time.Time) {
	for back := time.Minute; last.IsZero(); back *= 2 {
		from := now.Add(-back)
		if !from.After(since) {
			from = since
		}
		for t := c.Next(from); !t.IsZero() && !t.After(now); t = c.Next(t) {
			last = t
		}
		if from.Equal(since) {
			break
		}
	}
	return last
}
