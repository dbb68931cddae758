package concern

import (
	"strings"
	"unicode"

	"golang.org/x/text/cases"
	"golang.org/x/text/unicode/norm"
)

// Normalize returns the canonical form of a value. Unique fields that have the normalize option are
// compared in this form; call it to compare or key other values in the same way.
//
// "Zoe", "zoe" and " ZOE " have the same form, as do the different Unicode
// encodings of "é". Normalize applies NFKC and case folding, removes invisible characters, and
// trims and collapses whitespace. If the result would be empty, it returns value unchanged.
func Normalize(value string) string {
	seen := strings.Map(func(r rune) rune {
		if unicode.In(r, unicode.Cf, unicode.Variation_Selector) {
			return -1
		}
		return r
	}, norm.NFKC.String(value))
	out := strings.Join(strings.Fields(norm.NFKC.String(cases.Fold().String(seen))), " ")
	if out == "" {
		return value
	}
	return out
}
