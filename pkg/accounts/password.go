package accounts

import (
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/trustelem/zxcvbn/frequency"
	"golang.org/x/text/unicode/norm"

	"github.com/rocketcycle/rocketcycle/pkg/accounts/internal/address"
)

const (
	minPasswordLength = 8
	maxPasswordLength = 256
	// maxRepetitionLength is that of the longest repetition among the common passwords, "passwordpassword".
	maxRepetitionLength = 16
)

// checkNewPassword returns an error if a password must not be set for an account with the given address and name. field is
// its name in the request.
func checkNewPassword(field, password string, identifiers ...string) error {
	if n := utf8.RuneCountInString(norm.NFC.String(password)); n < minPasswordLength || n > maxPasswordLength {
		return errInvalid(field, "a password must have %d to %d characters", minPasswordLength, maxPasswordLength)
	}
	if isCommon(strings.ToLower(norm.NFKC.String(password))) {
		return errInvalid(field, "this password is too common; choose another")
	}
	return checkDiffers(field, password, identifiers...)
}

// checkDiffers returns an error if a password is an address or a name, which are no secrets.
func checkDiffers(field, password string, identifiers ...string) error {
	for _, identifier := range identifiers {
		if identifier != "" && address.Key(identifier) == address.Key(password) {
			return errInvalid(field, "the password must differ from the address and the name")
		}
	}
	return nil
}

// isCommon reports whether a password is among the first that an attacker would try.
func isCommon(password string) bool {
	if isPattern(password) {
		return true
	}
	// The library leaves a password out of its list of passwords if it ranks higher as a word or a name.
	for _, list := range frequency.FrequencyLists {
		if slices.Contains(list, password) {
			return true
		}
	}
	return false
}

// isPattern reports whether a password is a repetition, a run of keys or a date. The library's lists lack most of these,
// even "987654321", because it finds them with matchers, whose cost grows too fast with the length of their input.
func isPattern(password string) bool {
	first, _ := utf8.DecodeRuneInString(password)
	if strings.Trim(password, string(first)) == "" {
		return true
	}
	// Only a repetition equals one of its own rotations.
	doubled := password + password
	if utf8.RuneCountInString(password) <= maxRepetitionLength && strings.Contains(doubled[1:len(doubled)-1], password) {
		return true
	}
	reversed := []rune(password)
	slices.Reverse(reversed)
	for _, run := range []string{"01234567890123456789", "abcdefghijklmnopqrstuvwxyz", "qwertyuiop[]", "asdfghjkl;'", "zxcvbnm,./"} {
		if strings.Contains(run, password) || strings.Contains(run, string(reversed)) {
			return true
		}
	}
	for _, layout := range []string{"02012006", "01022006", "20060102"} {
		if date, err := time.Parse(layout, password); err == nil && date.Year() >= 1900 && date.Year() < 2100 {
			return true
		}
	}
	return false
}
