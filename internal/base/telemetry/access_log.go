package telemetry

import (
	"fmt"
	"strconv"
	"strings"
)

// AccessLogMode selects the requests that an edge logs.
type AccessLogMode struct {
	// Default is true if the setting was empty.
	Default bool
	// Failed enables logging of failed requests.
	Failed bool
	// Every logs one in this many successful requests; 0 logs none.
	Every uint64
}

// ParseAccessLogMode parses "off", "failed", "all", "1/N" or the empty string.
func ParseAccessLogMode(text string) (AccessLogMode, error) {
	switch text {
	case "":
		return AccessLogMode{Default: true, Failed: true, Every: 1}, nil
	case "off":
		return AccessLogMode{}, nil
	case "failed":
		return AccessLogMode{Failed: true}, nil
	case "all":
		return AccessLogMode{Failed: true, Every: 1}, nil
	}
	n, sampled := strings.CutPrefix(text, "1/")
	every, err := strconv.ParseUint(n, 10, 32)
	if !sampled || err != nil || every == 0 {
		return AccessLogMode{}, fmt.Errorf(
			"%q is not a valid mode; use off, failed, all, or 1/N (log all failures and one in N successes)", text)
	}
	return AccessLogMode{Failed: true, Every: every}, nil
}
