// Package keypart joins and splits composite keys, in the format that txn.JoinKey documents. Its functions work in the
// caller's memory, because a transaction handles its keys too often to allocate each time.
//
// The package must not depend on any other part of the platform.
package keypart

import (
	"fmt"
	"strings"
)

var (
	escaper   = strings.NewReplacer("%", "%25", "/", "%2F")
	unescaper = strings.NewReplacer("%25", "%", "%2F", "/")
)

// Append appends an escaped part to a key. The caller adds the "/" between parts.
func Append(key []byte, part string) []byte {
	if strings.IndexByte(part, '/') >= 0 || strings.IndexByte(part, '%') >= 0 {
		part = escaper.Replace(part)
	}
	return append(key, part...)
}

// Join implements txn.JoinKey.
func Join(parts []string) string {
	if len(parts) == 1 {
		return parts[0]
	}
	key := make([]byte, 0, 128)
	for i, part := range parts {
		if i > 0 {
			key = append(key, '/')
		}
		key = Append(key, part)
	}
	return string(key)
}

// Buffer has room for the parts of nearly every key.
type Buffer [6]string

// Split implements txn.SplitKey. It uses the memory of buffer, as far as that suffices.
func Split(buffer []string, key string, n int) ([]string, error) {
	parts, rest := buffer[:0], key
	if n == 1 {
		return append(parts, key), nil
	}
	for {
		end := strings.IndexByte(rest, '/')
		if end < 0 {
			break
		}
		parts, rest = append(parts, rest[:end]), rest[end+1:]
	}
	parts = append(parts, rest)
	if len(parts) != n {
		return nil, fmt.Errorf("the key has %d parts; want %d parts separated by /", len(parts), n)
	}
	if strings.IndexByte(key, '%') < 0 { // nothing is escaped
		return parts, nil
	}
	for i, part := range parts {
		parts[i] = unescaper.Replace(part)
	}
	if again := Join(parts); again != key {
		return nil, fmt.Errorf("the key must be escaped as %s", again)
	}
	return parts, nil
}

// Check returns the error of Split.
func Check(key string, n int) error {
	if strings.Count(key, "/") == n-1 && strings.IndexByte(key, '%') < 0 {
		return nil
	}
	_, err := Split(nil, key, n)
	return err
}

// Natural parses the usual integer in a key, which has neither a sign nor a leading zero, and at most 18 digits. It is
// much faster than package strconv, to which the caller turns if ok is false.
func Natural(part string) (n int64, ok bool) {
	if part == "" || len(part) > 18 || part[0] == '0' && len(part) > 1 {
		return 0, false
	}
	for i := range len(part) {
		digit := part[i] - '0'
		if digit > 9 {
			return 0, false
		}
		n = 10*n + int64(digit)
	}
	return n, true
}
