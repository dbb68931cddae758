package accounts

import (
	"crypto/rand"
	"crypto/subtle"
	"encoding/base64"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/trustelem/zxcvbn/frequency"
	"golang.org/x/crypto/argon2"
	"golang.org/x/text/unicode/norm"
)

const (
	minPasswordLength = 8
	maxPasswordLength = 256
	// maxRepetitionLength is that of the longest repetition among the common passwords, "passwordpassword".
	maxRepetitionLength = 16

	// These are the parameters of Argon2id that OWASP recommends. A stored hash names them, so that a later release can
	// raise them, but never chooses them: whoever could write one could otherwise exhaust an edge's memory.
	argonMemoryKiB = 19 << 10
	argonPasses    = 2
	hashPrefix     = "$argon2id$v=19$m=19456,t=2,p=1$"
)

// checkNewPassword returns an error if a password must not be set. field is its name in the request.
func checkNewPassword(field, password string) error {
	if n := utf8.RuneCountInString(norm.NFC.String(password)); n < minPasswordLength || n > maxPasswordLength {
		return errInvalid(field, "a password must have %d to %d characters", minPasswordLength, maxPasswordLength)
	}
	if isCommon(strings.ToLower(norm.NFKC.String(password))) {
		return errInvalid(field, "this password is too common; choose another")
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

// hashPassword returns a hash with a new salt. Like passwordMatches, it must run in a hashQueue.
func hashPassword(password string) string {
	salt := make([]byte, 16)
	_, _ = rand.Read(salt) // never fails, as documented
	return hashWith(password, salt)
}

func hashWith(password string, salt []byte) string {
	// Keyboards differ in how they encode the same characters.
	key := argon2.IDKey([]byte(norm.NFKC.String(password)), salt, argonPasses, argonMemoryKiB, 1, 32)
	return hashPrefix + base64.RawStdEncoding.EncodeToString(salt) + "$" + base64.RawStdEncoding.EncodeToString(key)
}

// passwordMatches reports whether hash is that of a password. It takes as long if hash is empty or malformed.
func passwordMatches(password, hash string) bool {
	encoded, _, _ := strings.Cut(strings.TrimPrefix(hash, hashPrefix), "$")
	salt, _ := base64.RawStdEncoding.DecodeString(encoded) // the comparison fails if it is malformed
	return subtle.ConstantTimeCompare([]byte(hashWith(password, salt)), []byte(hash)) == 1
}
