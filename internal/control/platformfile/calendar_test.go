package platformfile

import (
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
		{"each hour, forward", "0 * * * *", "2026-03-29T00:30+01:00", "2026-03-29T01:00+01:00 2026-03-29T03:00+02:00 2026-03-29T04:00+02:00"},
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
