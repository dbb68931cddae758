package bulkload

import (
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// localLayout is the form of a time without a zone in an instance.
const localLayout = "2006-01-02T15:04:05.999999999"

var (
	// clearDates are the layouts that can be read in only one way.
	clearDates = []string{
		time.DateOnly, "2006-1-2", "2006/1/2", "2006.1.2", "20060102",
		"2 Jan 2006", "2-Jan-2006", "2 January 2006", "Jan 2, 2006", "January 2, 2006",
	}
	// orderedDates has the other layouts of each Format.DateOrder. The locales that use points put the day first.
	orderedDates = map[string][]string{
		"":    {"2.1.2006"},
		"dmy": {"2/1/2006", "2-1-2006", "2.1.2006"},
		"mdy": {"1/2/2006", "1-2-2006", "1.2.2006"},
	}
	clocks  = []string{time.TimeOnly, "15:04", "3:04:05PM", "3:04PM"} // Parse also accepts fractions of a second
	offsets = []string{"Z07:00", "Z07", "Z0700", "Z07:00:00"}

	// dateAndTime splits a text into its date, its time of day, and its offset.
	dateAndTime = regexp.MustCompile(`(?i)^(.*?)(?:(?:T|,? +)(\d\d?:[\d:.,]+(?: ?[AP]M)?) ?(Z|UTC|GMT|[+-][\d:]+)?)?$`)
)

func parseAny(layouts []string, text string) (time.Time, bool) {
	for _, layout := range layouts {
		if t, err := time.Parse(layout, text); err == nil {
			return t, true
		}
	}
	return time.Time{}, false
}

func (s *cells) date(text string) (time.Time, error) {
	t, ok := parseAny(orderedDates[s.DateOrder], text)
	if !ok {
		t, ok = parseAny(clearDates, text)
	}
	if ok {
		return t, nil
	}
	// A file's other dates may be unclear even if this one is not, so the order is never inferred.
	if _, ordered := parseAny(slices.Concat(orderedDates["dmy"], orderedDates["mdy"]), text); ordered && s.DateOrder == "" {
		return t, errors.New("the order of day and month is ambiguous; write the date as YYYY-MM-DD" + s.orPass("--date-order dmy or mdy"))
	}
	return t, errors.New("write a date that exists as YYYY-MM-DD, such as 2030-01-31")
}

func parseClock(text string) (time.Time, error) {
	t, ok := parseAny(clocks, strings.ToUpper(strings.ReplaceAll(text, " ", "")))
	if !ok {
		return t, errors.New("write a time of day such as 15:04:05")
	}
	return t, nil
}

// moment parses a date with an optional time of day. Unless that has an offset, zoned is false, and t is in UTC.
func (s *cells) moment(text string) (t time.Time, zoned bool, err error) {
	// These are the usual spellings, and much faster to parse.
	if len(text) == len(time.DateOnly) {
		if t, err := s.date(text); err == nil {
			return t, false, nil
		}
	} else if t, err := time.Parse(time.RFC3339Nano, text); err == nil {
		return t, true, nil
	}
	parts := dateAndTime.FindStringSubmatch(strings.Join(strings.Fields(text), " "))
	t, err = s.date(parts[1])
	if err != nil || parts[2] == "" {
		return t, false, err
	}
	clock, err := parseClock(parts[2])
	if err != nil {
		return t, false, err
	}
	zone := time.UTC
	if strings.ContainsAny(parts[3], "+-") {
		offset, ok := parseAny(offsets, parts[3])
		if !ok {
			return t, false, errors.New("write the offset from UTC like +01:00")
		}
		_, seconds := offset.Zone()
		zone = time.FixedZone("", seconds)
	}
	return at(t, clock, zone), parts[3] != "", nil
}

func at(day, clock time.Time, zone *time.Location) time.Time {
	return time.Date(day.Year(), day.Month(), day.Day(), clock.Hour(), clock.Minute(), clock.Second(), clock.Nanosecond(), zone)
}

// instant parses a time that needs a zone.
func (s *cells) instant(text string) (time.Time, error) {
	wall, zoned, err := s.moment(text)
	if err != nil || zoned {
		return wall, err
	}
	if s.Zone == nil {
		return wall, errors.New("the time zone is missing; write the time like 2030-01-02T15:04:05Z" + s.orPass("--time-zone"))
	}
	// When the clocks change, a local time can occur twice, or never.
	var found []time.Time
	for _, near := range []time.Duration{-24 * time.Hour, 24 * time.Hour} {
		_, offset := wall.Add(near).In(s.Zone).Zone()
		t := wall.Add(-time.Duration(offset) * time.Second).In(s.Zone)
		if at(t, t, time.UTC).Equal(wall) && !slices.ContainsFunc(found, t.Equal) {
			found = append(found, t)
		}
	}
	if len(found) != 1 {
		return wall, errors.New("the clocks change at that time; add its offset from UTC, such as +01:00")
	}
	return found[0], nil
}

// timeOf returns a function that gives the standard spelling of a value for an SQL type of dates or times.
func (s *cells) timeOf(sqlType string) func(string) (string, error) {
	return func(text string) (string, error) {
		switch {
		case text == "infinity" || text == "-infinity":
			return text, nil
		case strings.HasSuffix(sqlType, " with time zone"):
			t, err := s.instant(text)
			return t.Format(time.RFC3339Nano), err
		case sqlType != "date" && !strings.HasPrefix(sqlType, "timestamp"):
			t, err := parseClock(text)
			return t.Format("15:04:05.999999999"), err
		}
		t, zoned, err := s.moment(text)
		switch {
		case err != nil:
			return "", err
		case sqlType == "date" && !at(t, time.Time{}, t.Location()).Equal(t):
			return "", errors.New("the field holds a date; remove the time of day")
		case sqlType == "date":
			return t.Format(time.DateOnly), nil
		case zoned:
			return "", errors.New("the field holds a local time; remove the time zone")
		}
		return t.Format(localLayout), nil
	}
}

func (s *cells) timestampParser(c *column) parser {
	parse := s.instant
	if strings.HasSuffix(c.sqlType.GetType(), "without time zone") { // such a column is read and written as UTC
		parse = func(text string) (time.Time, error) {
			t, _, err := s.moment(text)
			return t, err
		}
	}
	fields := c.field.Message().Fields()
	seconds, nanos := fields.ByName("seconds"), fields.ByName("nanos")
	return func(d draft, text string, _ bool) (protoreflect.Value, error) {
		t, err := parse(text)
		if err != nil {
			return noValue, err
		}
		if year := t.UTC().Year(); year < 1 || year > 9999 {
			return noValue, errors.New("write a time in the years 1 to 9999, or leave the cell empty")
		}
		parts := timestamppb.New(t)
		stamp := c.holder(d).NewField(c.field)
		stamp.Message().Set(seconds, protoreflect.ValueOfInt64(parts.GetSeconds()))
		stamp.Message().Set(nanos, protoreflect.ValueOfInt32(parts.GetNanos()))
		return stamp, nil
	}
}
