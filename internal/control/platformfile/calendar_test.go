package platformfile

import (
	"archive/zip"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// Daylight saving time in Berlin: clocks jump from 2:00 to 3:00 on 29 March 2026, and from 3:00
// back to 2:00 on 25 October 2026.
func TestCalendar(t *testing.T) {
	for _, test := range []struct{ what, cron, from, want string }{
		{"each day", "0 3 * * *", "2026-06-01T12:00+02:00", "2026-06-02T03:00+02:00 2026-06-03T03:00+02:00"},
		{"a time that is left out", "30 2 * * *", "2026-03-28T12:00+01:00", "2026-03-29T03:00+02:00 2026-03-30T02:30+02:00"},
		{"several skipped times", "*/20 2 * * *", "2026-03-28T12:00+01:00", "2026-03-29T03:00+02:00 2026-03-30T02:00+02:00"},
		{"next to a skipped time", "0 2,3 * * *", "2026-03-28T12:00+01:00", "2026-03-29T03:00+02:00 2026-03-30T02:00+02:00"},
		{"a time that comes twice", "30 2 * * *", "2026-10-24T12:00+02:00", "2026-10-25T02:30+02:00 2026-10-26T02:30+01:00"},
		{"from its second coming", "30 2 * * *", "2026-10-25T02:10+01:00", "2026-10-26T02:30+01:00"},
		{"the day of the change, later", "0 20 * * *", "2026-10-25T12:00+01:00", "2026-10-25T20:00+01:00"},
		{"each hour, forward", "0 * * * *", "2026-03-29T00:30+01:00",
			"2026-03-29T01:00+01:00 2026-03-29T03:00+02:00 2026-03-29T04:00+02:00"},
		{"each hour, back", "@hourly", "2026-10-25T01:30+02:00", "2026-10-25T02:00+02:00 2026-10-25T02:00+01:00 2026-10-25T03:00+01:00"},
		{"midnight", "@daily", "2026-03-28T12:00+01:00", "2026-03-29T00:00+01:00 2026-03-30T00:00+02:00"},
	} {
		const form = "2006-01-02T15:04Z07:00"
		c, err := ParseCalendar(test.cron, "Europe/Berlin")
		if err != nil {
			t.Errorf("%s: %v", test.what, err)
			continue
		}
		at, err := time.Parse(form, test.from)
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for range strings.Fields(test.want) {
			at = c.Next(at)
			got = append(got, at.Format(form))
		}
		if text := strings.Join(got, " "); text != test.want {
			t.Errorf("%s: %s, want %s", test.what, text, test.want)
		}
	}
}

func TestParseCalendarErrors(t *testing.T) {
	for _, test := range []struct{ cron, zone, want string }{
		{"0 3 * *", "UTC", "not a valid cron expression"},
		{"0 0 3 * * *", "UTC", "not a valid cron expression"},
		{"61 * * * *", "UTC", "not a valid cron expression"},
		{"0 3 30 2 *", "UTC", "never fires"},
		{"@every 1h", "UTC", "an interval, not a calendar"},
		{"TZ=UTC 0 3 * * *", "UTC", "set time_zone instead"},
		{"0 3 * * *", "Berlin", "unknown time zone"},
		{"0 3 * * *", "Local", "unknown time zone"},
	} {
		_, err := ParseCalendar(test.cron, test.zone)
		if err == nil || !strings.Contains(err.Error(), test.want) {
			t.Errorf("%s in %s: %v", test.cron, test.zone, err)
		}
	}
}

// In Cairo, Friday 30 April 2027 begins at 1:00.
func TestCalendarFiresOnDayWithoutMidnight(t *testing.T) {
	c, err := ParseCalendar("0 * * * 5", "Africa/Cairo")
	if err != nil {
		t.Fatal(err)
	}
	runs := 0
	for at := c.Next(time.Date(2027, 4, 28, 0, 0, 0, 0, time.UTC)); at.Month() == time.April; at = c.Next(at) {
		runs++
	}
	if runs != 23 {
		t.Errorf("got %d runs, want 23", runs)
	}
}

// zoneChanges returns the changes of the UTC offset of all time zones from 2010 to 2041, each in its zone. It
// omits a change that is identical to one in another zone.
func zoneChanges(t *testing.T) (changes []time.Time) {
	t.Helper()
	root, err := exec.CommandContext(t.Context(), "go", "env", "GOROOT").Output()
	if err != nil {
		t.Fatal(err)
	}
	zones, err := zip.OpenReader(filepath.Join(strings.TrimSpace(string(root)), "lib", "time", "zoneinfo.zip"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = zones.Close() }()
	seen := map[[3]int64]bool{}
	for _, f := range zones.File {
		zone, err := time.LoadLocation(f.Name)
		if err != nil {
			t.Fatal(err)
		}
		for at := periodEnd(time.Date(2010, 1, 1, 0, 0, 0, 0, zone)); !at.IsZero() && at.Year() < 2042; at = periodEnd(at) {
			_, before := at.Add(-1).Zone()
			_, after := at.Zone()
			if key := [3]int64{at.Unix(), int64(before), int64(after)}; before != after && !seen[key] {
				seen[key], changes = true, append(changes, at)
			}
		}
	}
	return changes
}

// Around every change of every time zone, a calendar agrees with an evaluator that looks at the wall
// clock once a minute.
func TestCalendarAgreesWithBruteForce(t *testing.T) {
	changes := zoneChanges(t)
	if len(changes) < 1000 {
		t.Fatalf("found only %d changes", len(changes))
	}
	type clock struct{ minute, hour, day, weekday int }
	read := func(wall int64) clock {
		at := time.Unix(wall, 0).UTC()
		return clock{at.Minute(), at.Hour(), at.Day(), int(at.Weekday())}
	}
	for i, change := range changes {
		if testing.Short() && i%10 != 0 {
			continue
		}
		begin, end := change.Add(-30*time.Hour), change.Add(30*time.Hour)
		var walls []int64 // the wall-clock time at each minute from begin, in seconds
		var clocks []clock
		for at := begin; !at.After(end); at = at.Add(time.Minute) {
			_, offset := at.Zone()
			wall := at.Unix() + int64(offset)
			walls, clocks = append(walls, wall), append(clocks, read(wall))
		}
		before, after := clocks[len(clocks)/2-1], clocks[len(clocks)/2]
		for expression, matches := range map[string]func(clock) bool{
			"0 * * * *":                                 func(c clock) bool { return c.minute == 0 },
			"15,45 * * * *":                             func(c clock) bool { return c.minute%30 == 15 },
			fmt.Sprint("0 * * * ", after.weekday):       func(c clock) bool { return c.minute == 0 && c.weekday == after.weekday },
			fmt.Sprint("30 * ", before.day, " * *"):     func(c clock) bool { return c.minute == 30 && c.day == before.day },
			fmt.Sprint("0 * * * ", (after.weekday+1)%7): func(c clock) bool { return c.minute == 0 && c.weekday == (after.weekday+1)%7 },
			"0 0 * * *":                                 func(c clock) bool { return c.minute == 0 && c.hour == 0 },
			"59 23 * * *":                               func(c clock) bool { return c.minute == 59 && c.hour == 23 },
			"*/20 0-3,23 * * *":                         func(c clock) bool { return c.minute%20 == 0 && (c.hour <= 3 || c.hour == 23) },
			fmt.Sprint("30 */2 * * ", after.weekday): func(c clock) bool {
				return c.minute == 30 && c.hour%2 == 0 && c.weekday == after.weekday
			},
		} {
			var want []time.Time
			for n, shown := 1, walls[0]; n < len(walls); n++ {
				fires := matches(clocks[n])
				if strings.Fields(expression)[1] != "*" { // each named time fires once, as soon as the clock has reached it
					fires = fires && walls[n] > shown
					for skipped := shown + 60; skipped < walls[n]; skipped += 60 {
						fires = fires || matches(read(skipped))
					}
					shown = max(shown, walls[n])
				}
				if fires {
					want = append(want, begin.Add(time.Duration(n)*time.Minute))
				}
			}
			checkCalendar(t, expression, change, begin, end, want)
		}
	}
}

// checkCalendar checks that want lists the firing times in (begin, end], in the time zone of change.
func checkCalendar(t *testing.T, expression string, change, begin, end time.Time, want []time.Time) {
	t.Helper()
	c, err := ParseCalendar(expression, change.Location().String())
	if err != nil {
		t.Fatal(err)
	}
	froms := append([]time.Time{begin}, want...)
	for _, d := range []time.Duration{-time.Hour, -1, 0, 10 * time.Minute, time.Hour} {
		froms = append(froms, change.Add(d))
	}
	for _, from := range froms {
		got, n := c.Next(from), slices.IndexFunc(want, from.Before)
		if n < 0 && !got.After(end) || n >= 0 && !got.Equal(want[n]) {
			t.Fatalf("%q in %s: after %s comes %s; the firing times are %v", expression, change.Location(), from, got, want)
		}
	}
	if got := c.Latest(begin, end); len(want) > 0 && !got.Equal(want[len(want)-1]) {
		t.Fatalf("%q in %s: the latest time before %s is %s; the firing times are %v", expression, change.Location(), end, got, want)
	}
}
