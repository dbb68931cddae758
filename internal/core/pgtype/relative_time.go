package pgtype

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
)

// relativeTime matches what is meant as a relative time, even if it is misspelled. Compared as text, it would follow
// every date, so that a filter for old rows would match all of them.
var relativeTime = regexp.MustCompile(`(?i)^now\s*($|[-+(])`)

// compareRelative returns a comparison with a time such as now-90d.
func (p Path) compareRelative(operator, literal string, now time.Time) (Condition, error) {
	if typ := unlimited(p.Type); typ != TimestampTZ && typ != Timestamp {
		return Condition{}, fmt.Errorf("%s has the type %s, so it cannot be compared with the time %s; use a Timestamp field",
			p.Name, p.Type, literal)
	}
	offset, ok := parseOffset(literal[len("now"):])
	if !ok {
		return Condition{}, fmt.Errorf("%s: %q is not a relative time, such as now, now-90d or now+1h30m; "+
			"weeks, months and years are not supported, so write days: 180d for six months, or 365d for a year", p.Name, literal)
	}
	if err := quantity.CheckNotMonths(literal[len("now"):]); err != nil {
		return Condition{}, fmt.Errorf("%s: in %s, %w", p.Name, literal, err)
	}
	at, err := p.wallClock(now.Add(offset))
	if err != nil {
		return Condition{}, err
	}
	return p.compare(operator, at.Format(time.RFC3339Nano))
}

// wallClock returns the value that stands for an instant in the path's column. A column with the option time_zone holds
// local times, so west of Greenwich its newest rows would otherwise seem to be hours old.
func (p Path) wallClock(instant time.Time) (time.Time, error) {
	columns := Described(p.Field)
	if len(columns) == 0 {
		return instant.UTC(), nil
	}
	zone, err := zoneOf(columns[0])
	if err != nil {
		return time.Time{}, err
	}
	_, offset := instant.In(zone).Zone()
	return instant.UTC().Add(time.Duration(offset) * time.Second), nil
}

// parseOffset parses a signed number of days of 24 hours, or a Go duration. The empty text is 0.
func parseOffset(text string) (offset time.Duration, ok bool) {
	if number, inDays := strings.CutSuffix(text, "d"); inDays {
		days, err := strconv.ParseInt(number, 10, 17) // the range keeps the product from overflowing
		return time.Duration(days) * 24 * time.Hour, err == nil
	}
	offset, err := time.ParseDuration(text)
	return offset, err == nil || text == ""
}
