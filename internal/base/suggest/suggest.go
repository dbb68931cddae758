// Package suggest finds likely corrections for misspelled names, for use in error messages. It
// imports no other package of the project.
package suggest

import (
	"fmt"
	"strings"
)

// Nearest returns the candidate with the smallest case-insensitive edit distance to name, or "" if
// none is close enough for name to be a likely typo.
func Nearest(name string, candidates []string) string {
	best, distance := "", max(2, len(name)/3)+1
	for _, c := range candidates {
		if len(name) > 8*max(len(c), 2) { // too far even with four bytes per character; a client can send a megabyte
			continue
		}
		if d := edits(strings.ToLower(name), strings.ToLower(c)); d < distance && d < max(len(c), 2) {
			best, distance = c, d
		}
	}
	return best
}

// Hint returns ` (did you mean "x"?)`, with a leading space, where x is the nearest candidate. It
// returns "" if no candidate is close enough.
func Hint(name string, candidates []string) string {
	if n := Nearest(name, candidates); n != "" {
		return fmt.Sprintf(" (did you mean %q?)", n)
	}
	return ""
}

// edits returns the number of insertions, deletions, substitutions and adjacent transpositions
// needed to turn a into b.
func edits(a, b string) int {
	x, y := []rune(a), []rune(b)
	before, last, row := make([]int, len(y)+1), make([]int, len(y)+1), make([]int, len(y)+1)
	for j := range row {
		last[j] = j
	}
	for i := 1; i <= len(x); i++ {
		row[0] = i
		for j := 1; j <= len(y); j++ {
			cost := 1
			if x[i-1] == y[j-1] {
				cost = 0
			}
			row[j] = min(last[j]+1, row[j-1]+1, last[j-1]+cost)
			if i > 1 && j > 1 && x[i-1] == y[j-2] && x[i-2] == y[j-1] {
				row[j] = min(row[j], before[j-2]+1)
			}
		}
		before, last, row = last, row, before
	}
	return last[len(y)]
}
