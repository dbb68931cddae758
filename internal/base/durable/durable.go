// Package durable writes and renames files with fsync, so that the result survives a power loss.
package durable

import (
	"errors"
	"os"
	"path/filepath"
)

// WriteFile atomically creates or replaces a file, with mode 0600.
func WriteFile(path string, data []byte) error {
	unfinished := path + ".tmp"
	if err := os.WriteFile(unfinished, data, 0o600); err != nil {
		return err
	}
	if err := sync(unfinished); err != nil {
		return err
	}
	return Rename(unfinished, path)
}

// Rename renames a file or directory and syncs the parent directory. Both paths must have the same
// parent.
func Rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return sync(filepath.Dir(to))
}

func sync(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
