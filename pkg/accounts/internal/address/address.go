// Package address converts between the two spellings of an e-mail address with an international domain.
package address

import (
	"strings"
	"unicode"

	"golang.org/x/net/idna"

	"github.com/rocketcycle/rocketcycle/pkg/concern"
)

// ASCII returns an address with its domain in punycode, as browsers send it. If that is impossible, it returns email.
func ASCII(email string) string {
	if HasASCIIDomain(email) {
		return email
	}
	return convert(email, idna.Lookup.ToASCII)
}

// Unicode is the reverse of ASCII.
func Unicode(email string) string {
	if !strings.Contains(strings.ToLower(email), "xn--") {
		return email
	}
	return convert(email, idna.Lookup.ToUnicode)
}

// HasASCIIDomain reports whether the part after the last @ is in ASCII.
func HasASCIIDomain(email string) bool {
	return !strings.ContainsFunc(Domain(email), func(r rune) bool { return r > unicode.MaxASCII })
}

// Domain returns the part after the last @, or "" if there is none.
func Domain(email string) string {
	at := strings.LastIndex(email, "@")
	if at < 0 {
		return ""
	}
	return email[at+1:]
}

// Key returns the form that all spellings of an address share.
func Key(email string) string { return concern.Normalize(ASCII(email)) }

func convert(email string, to func(string) (string, error)) string {
	domain := Domain(email)
	converted, err := to(domain)
	if err != nil {
		return email
	}
	return strings.TrimSuffix(email, domain) + converted
}
