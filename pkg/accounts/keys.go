package accounts

import (
	"cmp"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

const minKeyLength = 32

// readKeys returns the keys of access tokens. The first one signs.
func readKeys(file, developmentDir string) (keys [][]byte, _ error) {
	const remedy = `create a key with "openssl rand -base64 32 > accounts.key", and name that file in ` + EnvKeyFile
	file = cmp.Or(file, os.Getenv(EnvKeyFile))
	if file == "" && developmentDir != "" {
		file = filepath.Join(developmentDir, "accounts.key")
		if err := createKey(file); err != nil {
			return nil, fmt.Errorf("creating a key for development: %w", err)
		}
	}
	if file == "" {
		return nil, errors.New("there is no key to sign tokens with; " + remedy)
	}
	text, err := os.ReadFile(file) //nolint:gosec // the operator names the file
	if err != nil {
		return nil, fmt.Errorf("%w; %s", err, remedy)
	}
	for i, line := range strings.Split(string(text), "\n") {
		key := strings.TrimSpace(line)
		if key == "" {
			continue
		}
		// A comment or the header of a PEM file would otherwise be a key that anyone can guess.
		if len(key) < minKeyLength || strings.ContainsAny(key, " \t#") {
			return nil, fmt.Errorf("line %d of %s is not a key of at least %d characters without spaces; %s",
				i+1, file, minKeyLength, remedy)
		}
		keys = append(keys, []byte(key))
	}
	if len(keys) == 0 {
		return nil, fmt.Errorf("%s has no key; %s", file, remedy)
	}
	return keys, nil
}

// deriveKey returns a key of 32 bytes for another purpose than signing access tokens.
func deriveKey(key []byte, purpose string) []byte {
	derived, _ := hkdf.Key(sha256.New, key, nil, "rkcy accounts: "+purpose, 32) // only a longer one can fail
	return derived
}

// createKey writes a random key to a file, unless that exists. Edges that call it at the same time get the same key.
func createKey(file string) error {
	temporary, err := os.CreateTemp(filepath.Dir(file), ".key-*")
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(temporary.Name()) }()
	_, err = temporary.WriteString(rand.Text() + rand.Text() + "\n")
	if err = errors.Join(err, temporary.Sync(), temporary.Close()); err != nil {
		return err
	}
	if err := os.Link(temporary.Name(), file); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}
