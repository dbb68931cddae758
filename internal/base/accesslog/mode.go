// Package accesslog parses the setting that selects which requests an edge logs. It is a separate
// package because both the edge and the configuration checks need it.
package accesslog

import (
	"fmt"
	"strconv"
	"strings"
)

// Mode selects the requests to log.
type Mode struct {
	// Default is true if the setting was empty.
	Default bool
	// Failed enables logging of failed requests.
	Failed bool
	// Every logs one in this many successful requests; 0 logs none.
	Every uint64
}

// Parse parses "off", "failed", "all", "1/N" or the empty string.
func Parse(text string) (Mode, error) {
	switch text {
	case "":
		return Mode{Default: true, Failed: true, Every: 1}, nil
	case "off":
		return Mode{}, nil
	case "failed":
		return Mode{Failed: true}, nil
	case "all":
		return Mode{Failed: true, Every: 1}, nil
	}
	n, sampled := strings.CutPrefix(text, "1/")
	every, err := strconv.ParseUint(n, 10, 32)
	if !sampled || err != nil || every == 0 {
		return Mode{}, fmt.Errorf("%q is not a valid mode; use off, failed, all, or 1/N (log all failures and one in N successes)", text)
	}
	return Mode{Failed: true, Every: every}, nil
}
