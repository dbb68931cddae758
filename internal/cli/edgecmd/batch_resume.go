package edgecmd

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/term"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
)

// maxListedFailures limits the number of failures listed on standard error.
const maxListedFailures = 20

// into directs the results to the named file. If resume is true, the file may contain the results
// of an interrupted run; requests that have a result are not sent again. The caller must call the
// returned function to close the file.
func (b *batch) into(file string, resume bool) (closing func() error, err error) {
	nothing := func() error { return nil }
	switch {
	case file == "" && resume:
		return nothing, usagef("--resume requires --output")
	case file == "":
		return nothing, nil
	}
	f, err := os.OpenFile(file, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o644) //nolint:gosec // the results are not secret
	// A run creates the file before it sends anything. If the file did not exist, no earlier run
	// can have sent a request.
	before := errors.Is(err, os.ErrExist)
	if before && !resume {
		return nothing, usagef("--output: %s exists; use --resume to continue that run, or choose another file", file)
	}
	if before {
		f, err = os.OpenFile(file, os.O_RDWR, 0) //nolint:gosec // the user chose the file
	}
	if err != nil {
		return nothing, &ExitError{Code: ExitUsage, Err: err}
	}
	if before {
		if err := b.resumeFrom(f); err != nil {
			return nothing, errors.Join(err, f.Close())
		}
	}
	b.out, b.results = f, f
	return f.Close, nil
}

// resumeFrom reads the results of an earlier run and positions f after them. It truncates a partial last
// line, which a killed run may leave.
func (b *batch) resumeFrom(f *os.File) error {
	in := bufio.NewReader(f)
	whole := int64(0)
	for {
		text, err := in.ReadBytes('\n')
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return err
		}
		var one struct {
			RequestID string `json:"request_id"`
			Error     *struct {
				Code    int32
				Message string
			}
		}
		switch {
		case b.done >= len(b.items):
			return usagef("--output: there are more results than requests; is the output from a different request file?")
		case json.Unmarshal(bytes.TrimSpace(text), &one) != nil || one.RequestID != b.items[b.done].GetRequestId():
			return usagef("--output: line %d is not the result of the request on line %d; "+
				"is the output from a different request file?", b.done+1, b.lines[b.done])
		}
		if one.Error != nil && b.first == nil && b.stop { // the remaining requests must not run
			//nolint:gosec // an earlier run wrote this status code
			b.first = status.New(codes.Code(uint32(one.Error.Code)), one.Error.Message)
		}
		whole += int64(len(text))
		b.done++
	}
	if err := f.Truncate(whole); err != nil {
		return err
	}
	if _, err := f.Seek(whole, io.SeekStart); err != nil {
		return err
	}
	// A request without a result may still have taken effect, so resending it needs an idempotency
	// key.
	if b.first == nil { // otherwise the earlier run has stopped
		b.doubted = b.done + maxParallel
	}
	var failures []error
	for i := b.done; i < len(b.items); i++ {
		if b.items[i].GetIdempotencyKey() == "" {
			failures = append(failures, fmt.Errorf("line %d has no idempotency_key: it may have taken effect already; "+
				"use the same --key-prefix for the first run and for --resume", b.lines[i]))
			if len(failures) == maxListedFailures {
				break
			}
		}
	}
	if err := errors.Join(failures...); err != nil {
		return &ExitError{Code: ExitUsage, Err: fmt.Errorf("--resume: %w", err)}
	}
	return nil
}

// key assigns an idempotency key to each request that lacks one. The key is "PREFIX-N", where N is
// the request's line number. It does nothing if prefix is empty.
func (b *batch) key(prefix string) {
	if prefix == "" {
		return
	}
	for i, item := range b.items {
		if item.GetIdempotencyKey() == "" {
			item.IdempotencyKey = fmt.Sprintf("%s-%d", prefix, b.lines[i])
		}
	}
}

// reportFailure reports a failed request on standard error if the results go to a file.
func (b *batch) reportFailure(i int, st *status.Status) {
	if b.results == nil || b.failed > maxListedFailures {
		return
	}
	if b.failed == maxListedFailures {
		_, _ = terminal.Fprintf(b.errs, "further failures are listed only in the output file\n")
		return
	}
	_, _ = terminal.Fprintf(b.errs, "line %d: %s: %s\n", b.lines[i], codeName(st.Code()), strings.TrimSpace(st.Message()))
}

// progress returns functions that advance and finish a progress indicator. It is shown only if the
// results go to a file and standard error is a terminal.
func (b *batch) progress() (report func(n int), end func()) {
	f, is := b.errs.(*os.File)
	if b.results == nil || !is || !term.IsTerminal(int(f.Fd())) {
		return func(int) {}, func() {}
	}
	done := b.done
	return func(n int) {
		done += n
		_, _ = terminal.Fprintf(f, "\r%d of %d requests", done, len(b.items))
	}, func() { _, _ = terminal.Fprintf(f, "\n") }
}
