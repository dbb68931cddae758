package auth

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"unicode"
)

// keyPrefix distinguishes API keys from JWTs, and lets secret scanners find leaked keys.
const keyPrefix = "rkcy_"

const (
	hashPrefix        = "sha256:"
	certificatePrefix = "cert:"
	maxName           = 128
)

// NewKey generates an API key and the key file line that authorizes it. The line contains only a
// SHA-256 hash of the key, which is sufficient because the key has 256 random bits.
func NewKey(name string, role Role) (key, line string, err error) {
	if role == None {
		return "", "", errors.New("a key needs a role other than None")
	}
	return NewKeyWithGrant(name, role.String())
}

// NewKeyWithGrant is like NewKey for a role that permissions may follow, such as "viewer+refund".
func NewKeyWithGrant(name, grant string) (key, line string, err error) {
	if err := checkName(name); err != nil {
		return "", "", err
	}
	if _, _, err := ParseGrant(grant); err != nil {
		return "", "", err
	}
	var secret [32]byte
	_, _ = rand.Read(secret[:]) // never fails, as documented
	key = keyPrefix + base64.RawURLEncoding.EncodeToString(secret[:])
	sum := sha256.Sum256([]byte(key))
	return key, fmt.Sprintf("%s %s %s%s", name, grant, hashPrefix, hex.EncodeToString(sum[:])), nil
}

// checkName rejects names that cannot be written in a key file.
func checkName(name string) error {
	if name == "" || len(name) > maxName || strings.HasPrefix(name, "#") ||
		strings.ContainsFunc(name, func(r rune) bool { return unicode.IsSpace(r) || !unicode.IsPrint(r) }) {
		return fmt.Errorf("the name %q must consist of 1 to %d printable characters without spaces", name, maxName)
	}
	return nil
}

// keyring is a parsed key file.
type keyring struct {
	keys         map[[sha256.Size]byte]Principal
	certificates map[string]Principal
}

// parseKeys parses a key file, which has one principal per line:
//
//	NAME ROLE sha256:HEX
//	NAME ROLE cert:COMMON-NAME-OR-SAN
//
// Permissions may follow ROLE; see ParseGrant. A name may appear on several lines,
// which allows key rotation. The error lists every invalid line.
func parseKeys(contents [][]byte) (*keyring, error) {
	ring := &keyring{keys: map[[sha256.Size]byte]Principal{}, certificates: map[string]Principal{}}
	var errs []error
	lines := bufio.NewScanner(bytes.NewReader(contents[0]))
	for n := 1; lines.Scan(); n++ {
		text := strings.TrimSpace(lines.Text())
		if text == "" || strings.HasPrefix(text, "#") {
			continue
		}
		if err := ring.add(strings.Fields(text)); err != nil {
			errs = append(errs, fmt.Errorf("line %d: %w", n, err))
		}
	}
	if err := lines.Err(); err != nil {
		errs = append(errs, err)
	}
	if len(ring.keys)+len(ring.certificates) == 0 && len(errs) == 0 {
		errs = append(errs, errors.New("the key file has no entries, so every caller would be rejected"))
	}
	return ring, errors.Join(errs...)
}

func (k *keyring) add(words []string) error {
	if len(words) != 3 {
		return errors.New("want NAME ROLE sha256:HEX, or NAME ROLE cert:NAME-IN-THE-CERTIFICATE")
	}
	if err := checkName(words[0]); err != nil {
		return err
	}
	role, permissions, err := ParseGrant(words[1])
	if err != nil {
		return err
	}
	p := Principal{Name: words[0], Role: role, Permissions: permissions}
	switch what := words[2]; {
	case strings.HasPrefix(what, hashPrefix):
		p.Kind = KindKey
		raw, err := hex.DecodeString(strings.TrimPrefix(what, hashPrefix))
		if err != nil || len(raw) != sha256.Size {
			return fmt.Errorf("the hash of %s is not %d hexadecimal digits", p.Name, 2*sha256.Size)
		}
		sum := [sha256.Size]byte(raw)
		if other, taken := k.keys[sum]; taken {
			return fmt.Errorf("%s has the same key as %s", p.Name, other.Name)
		}
		k.keys[sum] = p
	case strings.HasPrefix(what, certificatePrefix) && len(what) > len(certificatePrefix):
		p.Kind = KindCertificate
		name := strings.TrimPrefix(what, certificatePrefix)
		if other, taken := k.certificates[name]; taken {
			return fmt.Errorf("%s has the same certificate as %s", p.Name, other.Name)
		}
		k.certificates[name] = p
	case strings.HasPrefix(what, keyPrefix):
		return errors.New("the line contains a plaintext API key; store its hash (sha256:HEX) instead")
	default:
		return fmt.Errorf("the third field for %s must start with %s or %s", p.Name, hashPrefix, certificatePrefix)
	}
	return nil
}

// ofKey returns the principal for an API key. It looks up the key's hash, so its timing reveals
// nothing about valid keys.
func (k *keyring) ofKey(key string) (Principal, bool) {
	p, ok := k.keys[sha256.Sum256([]byte(key))]
	return p, ok
}
