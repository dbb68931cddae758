// Package quantity reads and writes the durations and sizes of a platform file, such as 7d and 64MiB. It is also
// the one place that rounds times and durations to coarser units.
package quantity

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
)

// Day is the duration of the unit "d".
const Day = 24 * time.Hour

// Forever is the value of the duration "forever".
const Forever time.Duration = math.MaxInt64

// Duration parses a duration from an already validated platform file. It returns 0 for an empty
// string.
func Duration(text string) time.Duration {
	d, _ := ParseDuration(text)
	return d
}

// Size parses a size in bytes from an already validated platform file. It returns 0 for an empty
// string.
func Size(text string) int64 {
	n, _ := ParseSize(text)
	return n
}

// ParseDuration parses a non-negative Go duration, a number of days such as 7d, or "forever".
func ParseDuration(s string) (time.Duration, error) {
	if s == "forever" {
		return Forever, nil
	}
	if days, ok := strings.CutSuffix(s, "d"); ok {
		n, err := strconv.ParseFloat(days, 64)
		if err == nil && n >= 0 && n <= 36500 {
			return time.Duration(n * float64(Day)), nil
		}
	} else if d, err := time.ParseDuration(s); err == nil && d >= 0 {
		return d, nil
	}
	return 0, fmt.Errorf("%q is not a duration; write it like 500ms, 30s, 24h, 7d or forever", s)
}

// CheckNotMonths returns an error if a duration has only the unit m, as in 6m. Call it where the duration decides what
// is deleted: someone who means months would lose nearly everything.
func CheckNotMonths(duration string) error {
	number, inMinutes := strings.CutSuffix(strings.TrimLeft(duration, "+-"), "m")
	n, err := strconv.ParseFloat(number, 64)
	if inMinutes && err == nil && n != 0 {
		return fmt.Errorf("%[1]sm is ambiguous; write %[2]gd for months, or 0h%[1]sm for minutes", number, 30*n)
	}
	return nil
}

// RetentionText formats a Kafka retention time in milliseconds as a platform-file duration. A
// negative value becomes "forever".
func RetentionText(ms int64) string {
	d := time.Duration(ms) * time.Millisecond
	switch {
	case ms < 0:
		return "forever"
	case d > 0 && d%Day == 0:
		return strconv.FormatInt(int64(d/Day), 10) + "d"
	}
	s := d.String()
	if d < time.Hour { // CheckNotMonths accepts 6m0s, but not 6m
		return s
	}
	for _, zero := range []string{"m0s", "h0m"} {
		if strings.HasSuffix(s, zero) {
			s = s[:len(s)-2]
		}
	}
	return s
}

var sizeUnits = []struct {
	suffix string
	factor int64
}{
	{"KiB", 1 << 10}, {"MiB", 1 << 20}, {"GiB", 1 << 30}, {"TiB", 1 << 40},
	{"kB", 1e3}, {"KB", 1e3}, {"MB", 1e6}, {"GB", 1e9}, {"TB", 1e12}, {"B", 1},
}

// ParseSize parses a number of bytes with an optional unit, such as 512KiB or 2GB.
func ParseSize(s string) (int64, error) {
	number, factor := s, int64(1)
	for _, u := range sizeUnits {
		if rest, ok := strings.CutSuffix(s, u.suffix); ok {
			number, factor = strings.TrimSpace(rest), u.factor
			break
		}
	}
	n, err := strconv.ParseInt(number, 10, 64)
	if err != nil || n < 0 || n > math.MaxInt64/factor {
		return 0, fmt.Errorf("%q is not a size; write it like 1048576, 512KiB, 1MiB or 2GiB", s)
	}
	return n * factor, nil
}

// RetentionMs converts a platform-file duration to a Kafka retention time in milliseconds.
// "forever" becomes -1.
func RetentionMs(text string) int64 {
	if d := Duration(text); d != Forever {
		return CeilMs(d)
	}
	return -1
}
