// Package reload reads the text files that people edit, such as certificates and keys, and rereads them when they
// change. It imports no other package of the project.
package reload

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"
)

// checkInterval is the minimum interval between checks for changes.
const checkInterval = time.Second

// Files is a value parsed from a set of files. Get is safe for concurrent use.
type Files[T any] struct {
	paths  []string
	parse  func(contents [][]byte) (T, error)
	now    func() time.Time
	logger *slog.Logger

	mu      sync.Mutex
	value   T
	seen    []os.FileInfo
	checked time.Time
	failed  string // the last error logged
}

// Open reads the files and passes their Text to parse, in the order of paths. now and logger
// may be nil.
func Open[T any](paths []string, now func() time.Time, logger *slog.Logger, parse func(contents [][]byte) (T, error)) (*Files[T], error) {
	if now == nil {
		now = time.Now
	}
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	f := &Files[T]{paths: slices.Clone(paths), parse: parse, now: now, logger: logger, checked: now()}
	seen, err := f.stat()
	if err != nil {
		return nil, err
	}
	f.value, err = f.read()
	if err != nil {
		return nil, err
	}
	f.seen = seen
	return f, nil
}

// Get returns the current value, reloading it if the files have changed. If they cannot be read or
// parsed, Get logs the error and returns the previous value.
func (f *Files[T]) Get() T {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := f.now()
	if now.Sub(f.checked).Abs() < checkInterval { // the clock may jump backward
		return f.value
	}
	f.checked = now
	seen, err := f.stat()
	if err == nil && slices.EqualFunc(seen, f.seen, same) {
		return f.value
	}
	if err == nil {
		var value T
		if value, err = f.read(); err == nil {
			f.value, f.seen, f.failed = value, seen, ""
			f.logger.Info("reloaded changed files", "files", f.paths)
			return f.value
		}
	}
	if text := err.Error(); text != f.failed {
		f.failed = text
		f.logger.Error("changed files cannot be used; keeping the previous contents", "files", f.paths, "error", err)
	}
	return f.value
}

func (f *Files[T]) stat() ([]os.FileInfo, error) {
	var out []os.FileInfo
	for _, p := range f.paths {
		info, err := os.Stat(p)
		if err != nil {
			return nil, err
		}
		out = append(out, info)
	}
	return out, nil
}

func (f *Files[T]) read() (T, error) {
	var contents [][]byte
	var errs []error
	for _, p := range f.paths {
		raw, err := ReadText(p)
		contents, errs = append(contents, raw), append(errs, err)
	}
	if err := errors.Join(errs...); err != nil {
		var none T
		return none, err
	}
	value, err := f.parse(contents)
	if err != nil {
		return value, fmt.Errorf("%s: %w", f.paths[0], err)
	}
	return value, nil
}

// same reports whether a file is unchanged. Replacing a file counts as a change even if the size
// and modification time match.
func same(a, b os.FileInfo) bool {
	return os.SameFile(a, b) && a.Size() == b.Size() && a.ModTime().Equal(b.ModTime())
}
