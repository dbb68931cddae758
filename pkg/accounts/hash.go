package accounts

import (
	"crypto/rand"
	"crypto/subtle"
	"encoding/base64"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/crypto/argon2"
	"golang.org/x/crypto/bcrypt"
	"golang.org/x/text/unicode/norm"
)

const (
	// These are the parameters of Argon2id that OWASP recommends.
	argonMemoryKiB = 19 << 10
	argonPasses    = 2
	hashPrefix     = "$argon2id$v=19$m=19456,t=2,p=1$"

	// These limit what an imported hash can cost an edge, to about a second. The defaults of common frameworks pass.
	maxArgonMemoryKiB = 128 << 10
	maxArgonWorkKiB   = 1 << 20 // memory times passes
	maxArgonThreads   = 16
	maxBcryptCost     = 14
)

var (
	argonForm  = regexp.MustCompile(`^\$argon2(id|i)\$v=19\$m=(\d{1,7}),t=(\d{1,3}),p=(\d{1,2})\$([^$]{11,88})\$([^$]{22,172})$`)
	bcryptForm = regexp.MustCompile(`^\$2[aby]\$\d\d\$[./A-Za-z0-9]{53}$`)
)

// hashPassword returns a hash with a new salt. Like passwordMatches, it must run in a hashQueue.
func hashPassword(password string) string {
	salt := make([]byte, 16)
	_, _ = rand.Read(salt) // never fails, as documented
	// Keyboards differ in how they encode the same characters.
	key := argon2.IDKey([]byte(norm.NFKC.String(password)), salt, argonPasses, argonMemoryKiB, 1, 32)
	return hashPrefix + base64.RawStdEncoding.EncodeToString(salt) + "$" + base64.RawStdEncoding.EncodeToString(key)
}

// isImported reports whether a hash has another algorithm or other parameters than those of hashPassword.
func isImported(hash string) bool { return hash != "" && !strings.HasPrefix(hash, hashPrefix) }

// passwordMatches reports whether hash is that of a password. If hash is empty or malformed, it takes as long as for one
// of hashPassword.
func passwordMatches(password, hash string) bool {
	matches := parseHash(hash)
	if matches == nil {
		matches = func(password []byte) bool { return hashPassword(string(password)) == "" }
	}
	normal := norm.NFKC.String(password)
	matchesNormal := matches([]byte(normal))
	matchesTyped := normal != password && matches([]byte(password)) // other programs hash what was typed
	return matchesNormal || matchesTyped
}

// parseHash returns a function that compares a password with a hash, or nil if that is malformed or costs too much.
func parseHash(hash string) func(password []byte) bool {
	if bcryptForm.MatchString(hash) {
		if cost, err := bcrypt.Cost([]byte(hash)); err != nil || cost > maxBcryptCost {
			return nil
		}
		return func(password []byte) bool { return bcrypt.CompareHashAndPassword([]byte(hash), password) == nil }
	}
	parts := argonForm.FindStringSubmatch(hash)
	if parts == nil {
		return nil
	}
	memory, _ := strconv.Atoi(parts[2]) // these are short runs of digits
	passes, _ := strconv.Atoi(parts[3])
	threads, _ := strconv.Atoi(parts[4])
	salt, saltErr := base64.RawStdEncoding.DecodeString(parts[5])
	key, keyErr := base64.RawStdEncoding.DecodeString(parts[6])
	isValid := saltErr == nil && keyErr == nil && len(key) >= 16 && passes >= 1 && threads >= 1 && memory >= 8*threads
	if !isValid || memory > maxArgonMemoryKiB || memory*passes > maxArgonWorkKiB || threads > maxArgonThreads {
		return nil
	}
	derive := argon2.IDKey
	if parts[1] == "i" {
		derive = argon2.Key
	}
	return func(password []byte) bool {
		derived := derive(password, salt, uint32(passes), uint32(memory), uint8(threads), uint32(len(key)))
		return subtle.ConstantTimeCompare(derived, key) == 1
	}
}
