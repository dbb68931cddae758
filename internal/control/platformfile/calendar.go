package platformfile

import (
	"errors"
	"fmt"
	"strings"
	"time"
	_ "time/tzdata" // a container may have no time zones

	"github.com/robfig/cron/v3"
)

// Calendar has the times that a cron expression means in a time zone.
//
// Where clocks change, an expression that names hours means one run for each time that it
// names: a time that is left out is when the clocks have been put forward, and a time that
// comes twice is the first one. With * for the hour, it goes by the time that passes.
type Calendar struct {
	spec *cron.SpecSchedule
	zone *time.Location
}

// anyHour is what the parser sets in the hours of an expression with *.
const anyHour = 1 << 63

// ParseCalendar reads an expression with five fields, or one like @daily.
func ParseCalendar(expression, zone string) (Calendar, error) {
	if strings.Contains(expression, "TZ=") {
		return Calendar{}, errors.New("the time zone is a field of its own, time_zone")
	}
	parsed, err := cron.ParseStandard(expression)
	if err != nil {
		return Calendar{}, fmt.Errorf("%q is no cron expression: %w", expression, err)
	}
	spec, ok := parsed.(*cron.SpecSchedule)
	if !ok {
		return Calendar{}, fmt.Errorf("%q has no times of a calendar; write */5 * * * * for every 5 minutes", expression)
	}
	location, err := time.LoadLocation(zone)
	if err != nil || zone == "Local" {
		return Calendar{}, fmt.Errorf("there is no time zone %q; write it like Europe/Berlin", zone)
	}
	c := Calendar{spec, location}
	if c.spec.Location = location; spec.Hour&anyHour == 0 {
		c.spec.Location = time.UTC // which has what clocks show, and no changes
	}
	if c.Next(time.Unix(0, 0)).IsZero() {
		return Calendar{}, fmt.Errorf("%q has no time that ever comes", expression)
	}
	return c, nil
}

// Next returns the first time after another one; zero if there is none within five years.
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
		if t := c.when(clock); t.After(after) {
			return t
		}
	}
}

// when returns the time at which clocks show what clock does in UTC.
func (c Calendar) when(clock time.Time) time.Time {
	t := time.Date(clock.Year(), clock.Month(), clock.Day(), clock.Hour(), clock.Minute(), 0, 0, c.zone)
	start, end := t.ZoneBounds()
	for _, change := range []time.Time{start, end} {
		if change.IsZero() {
			continue
		}
		_, before := change.Add(-1).Zone()
		_, after := change.Zone()
		// Clocks show these times twice, or not at all.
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

// Latest returns the last time after since and up to now; zero if there is none.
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
