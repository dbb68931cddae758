// Package staffnote marks the part of an error message that end users must not see: settings, flags, topics,
// partitions, and remedies that only a developer or an operator can apply.
//
// A note is a part of the text, so it stays marked wherever the error goes: into the log, to another process, or into an
// error of the application that quotes it. The edge removes it on the way to an end user. See docs/design/edge.md#errors.
package staffnote

import (
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"
)

const opening, closing = " [for staff: ", "]"

var brackets = strings.NewReplacer("[", "(", "]", ")")

// New returns a note to append to a message. The message must make sense without it.
func New(format string, args ...any) string {
	return opening + brackets.Replace(fmt.Sprintf(format, args...)) + closing // an argument must not end the note early
}

// developerPrefix begins the text of a note that an edge in development shows to end users too.
const developerPrefix = "hint: "

// ForDevelopers is like New for a note about a mistake that a developer is likely to meet while trying a page as an end user.
func ForDevelopers(format string, args ...any) string { return New(developerPrefix+format, args...) }

// refusedPrefix follows developerPrefix in the note of a refused read.
const refusedPrefix = "the read is refused, because "

// OfRefusedRead is like ForDevelopers for the error of an instance that only seems to be missing. The text gives the reason.
func OfRefusedRead(format string, args ...any) string {
	return ForDevelopers(refusedPrefix+format, args...)
}

// IsRefusedRead reports whether a message has a note of OfRefusedRead. A detail of the error could reach the end user.
func IsRefusedRead(message string) bool {
	return strings.Contains(message, opening+developerPrefix+refusedPrefix)
}

// Split returns a message without its notes, and their text.
func Split(message string) (public, notes string) {
	if !strings.Contains(message, opening) {
		return message, ""
	}
	var kept strings.Builder
	var removed []string
	for {
		before, rest, found := strings.Cut(message, opening)
		kept.WriteString(before)
		if !found {
			return kept.String(), strings.Join(removed, "; ")
		}
		note, after, _ := strings.Cut(rest, closing) // a truncated note extends to the end
		removed = append(removed, note)
		message = after
	}
}

const (
	// A Log writes each note once in a period, and at most maxLogged in all, because end users can provoke them at will.
	period    = time.Minute
	maxLogged = 20
)

// Log tells staff the notes that end users have not been shown. It is safe for concurrent use. A nil Log writes nothing.
type Log struct {
	Logger *slog.Logger
	// Development makes Withhold keep the notes of ForDevelopers.
	Development bool

	mu     sync.Mutex
	since  time.Time
	logged map[string]bool
}

// Withhold returns a message without its notes, and logs them.
func (l *Log) Withhold(message string) string {
	public, notes := Split(message)
	if l != nil && l.Development && strings.HasPrefix(notes, developerPrefix) {
		return message
	}
	if notes != "" && l != nil && l.isNew(notes) {
		l.Logger.Warn("an end user has received an error without its note", "error", fmt.Sprintf("%.500s", public),
			"note", fmt.Sprintf("%.1000s", notes))
	}
	return public
}

func (l *Log) isNew(notes string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.logged == nil || time.Since(l.since) > period {
		l.since = time.Now()
		l.logged = map[string]bool{}
	}
	if l.logged[notes] || len(l.logged) >= maxLogged {
		return false
	}
	l.logged[notes] = true
	return true
}
