package accounts

import (
	"net/mail"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"

	"github.com/rocketcycle/rocketcycle/pkg/accounts/internal/address"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
)

const (
	maxEmailBytes = 254
	maxNameLength = 64
	blankBraille  = '\u2800'
)

// isPlain reports whether text can be shown as it is, and whether its normal form can be a key.
func isPlain(text string) bool {
	// Some letters and symbols are blank, so a name with one of them would look like another user's.
	hidden := func(r rune) bool {
		return !unicode.IsPrint(r) || unicode.Is(unicode.Other_Default_Ignorable_Code_Point, r) || r == blankBraille
	}
	return !strings.ContainsFunc(text, hidden) && max(len(text), len(concern.Normalize(text))) <= maxEmailBytes
}

func isEmail(text string) bool {
	parsed, err := mail.ParseAddress(text)
	return err == nil && parsed.Address == text && isPlain(text) // the parser also accepts a display name
}

// isUnambiguous reports whether mail to a valid address goes to the mailbox that its normal form names.
func isUnambiguous(email string) bool {
	// Otherwise "ａnn@example.com" would take Ann's address for good, because no link would reach her.
	isNormal := norm.NFKC.IsNormalString(email) && concern.Normalize(email) == strings.ToLower(email)
	// Mail software may take these for a route or an encoded word, and let a stranger confirm an address in any domain.
	isRouted := strings.ContainsAny(email, "%![") || strings.Contains(email, "=?")
	return isNormal && !isRouted
}

// isName reports whether text is a valid name. No name looks like an address, so one field of a form can take either.
func isName(text string) bool {
	// Scripts have spaces of their own, and Persian, the Indic scripts and emoji need joiners. The normal form ignores
	// both differences, so they cannot make a second name that looks like the first.
	simplified := strings.Map(func(r rune) rune {
		if unicode.Is(unicode.Zs, r) || unicode.Is(unicode.Join_Control, r) {
			return ' '
		}
		return r
	}, text)
	return strings.TrimSpace(simplified) != "" && utf8.RuneCountInString(text) <= maxNameLength && isPlain(simplified) &&
		!strings.Contains(concern.Normalize(text), "@")
}

// newEmail checks an address that an account is to get, and returns the spelling that is stored.
func newEmail(field, typed string) (string, error) {
	typed = strings.TrimSpace(typed)
	stored := address.ASCII(typed)
	switch {
	case !isEmail(typed) || !isEmail(stored):
		return "", errInvalid(field, "this is not a valid e-mail address")
	case !isUnambiguous(typed) || !address.HasASCIIDomain(stored):
		return "", errInvalid(field, "this e-mail address has a character that could be mistaken for another; write it in plain letters")
	}
	return stored, nil
}

// checkName accepts an empty name.
func checkName(field, name string) error {
	if name != "" && !isName(name) {
		return errInvalid(field, "a name must have at most %d visible characters, and no @", maxNameLength)
	}
	return nil
}
