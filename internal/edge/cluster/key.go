package cluster

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/memberlist"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// NewKey returns a random 32-byte key, encoded as a line of a key file.
func NewKey() string {
	var key [32]byte
	_, _ = rand.Read(key[:]) // documented never to fail
	return base64.StdEncoding.EncodeToString(key[:])
}

// ParseKeys parses a key file, which has one base64 key per line; # starts a comment. The first key
// encrypts. To rotate keys, append the new key on every node, then move it to the front on every
// node, and finally remove the old key.
func ParseKeys(file []byte) ([][]byte, error) {
	var keys [][]byte
	for i, line := range strings.Split(string(file), "\n") {
		text, _, _ := strings.Cut(line, "#")
		if text = strings.TrimSpace(text); text == "" {
			continue
		}
		key, err := base64.StdEncoding.DecodeString(text)
		if err == nil {
			err = memberlist.ValidateKey(key)
		}
		if err != nil {
			// Do not quote the line, which may contain a secret.
			return nil, txn.Errorf(errcode.InvalidArgument, "key file: line %d is not a key of 16, 24 or 32 bytes in base64", i+1)
		}
		keys = append(keys, key)
	}
	if len(keys) == 0 {
		return nil, txn.Errorf(errcode.InvalidArgument, "key file: no key found; the file must contain at least one key")
	}
	return keys, nil
}

// SetKeys replaces the gossip keys. The first key encrypts. It fails if keys is empty or the
// cluster was opened without keys.
func (c *Cluster) SetKeys(keys [][]byte) error {
	if c.keys == nil || len(keys) == 0 {
		return txn.Errorf(errcode.FailedPrecondition,
			"cluster: encryption cannot be turned on or off while the node is running; restart it")
	}
	for _, key := range keys {
		if err := c.keys.AddKey(key); err != nil {
			return txn.Errorf(errcode.InvalidArgument, "cluster: %w", err)
		}
	}
	if err := c.keys.UseKey(keys[0]); err != nil {
		return fmt.Errorf("cluster: %w", err)
	}
	for _, old := range c.keys.GetKeys() {
		if !slices.ContainsFunc(keys, func(key []byte) bool { return bytes.Equal(key, old) }) {
			if err := c.keys.RemoveKey(old); err != nil {
				return fmt.Errorf("cluster: %w", err)
			}
		}
	}
	return nil
}
