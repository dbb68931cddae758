package accounts

import (
	"net/mail"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/rocketcycle/rocketcycle/pkg/concern"
)

const (
	maxEmailBytes = 254
	maxNameLength = 64
)

// isPlain reports whether text can be shown as it is, and whether its normal form can be a key.
func isPlain(text string) bool {
	hidden := func(r rune) bool { return !unicode.IsPrint(r) }
	return !strings.ContainsFunc(text, hidden) && max(len(text), len(concern.Normalize(text))) <= maxEmailBytes
}

func isEmail(text string) bool {
	parsed, err := mail.ParseAddress(text)
	return err == nil && parsed.Address == text && isPlain(text) // the parser also accepts a display name
}

// isName reports whether text is a valid name. No name looks like an address, so one field of a form can take either.
func isName(text string) bool {
	return text != "" && utf8.RuneCountInString(text) <= maxNameLength && isPlain(text) &&
		!strings.Contains(concern.Normalize(text), "@")
}

// checkIdentifiers returns an error unless a new account has a valid address, a valid name, or both.
func checkIdentifiers(email, name string) error {
	switch {
	case email == "" && name == "":
		return errInvalid("email", "an account needs an e-mail address or a name")
	case email != "" && !isEmail(email):
		return errInvalid("email", "this is not a valid e-mail address")
	case name != "" && !isName(name):
		return errInvalid("name", "a name must have at most %d visible characters, and no @", maxNameLength)
	}
	return nil
}
