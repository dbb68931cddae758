package accounts

import (
	"crypto/rand"
	"crypto/subtle"
	"encoding/base64"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/trustelem/zxcvbn/frequency"
	"golang.org/x/crypto/argon2"
	"golang.org/x/text/unicode/norm"
)

const (
	minPasswordLength = 8
	maxPasswordLength = 256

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
	first, _ := utf8.DecodeRuneInString(password)
	if strings.Trim(password, string(first)) == "" {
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
