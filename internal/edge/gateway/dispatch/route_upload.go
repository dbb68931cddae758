package dispatch

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"hash"
	"io"
	"sync"
	"sync/atomic"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// maxTrailingBytes is how much of a body may be unread when its route runs a write. Decoders of JSON and of multipart
// forms stop at the end of their data, and never see the end of the body.
const maxTrailingBytes = 1 << 10

// upload is the body of a streamed request, as its handler reads it. It is safe for concurrent use.
type upload struct {
	transfer *Transfer
	// forbidden is set once the handler may read no more.
	forbidden atomic.Bool

	mu   sync.Mutex
	body io.Reader
	// hash is nil unless the body is a part of a fingerprint that has yet to be completed.
	hash hash.Hash
	// begun and finished say whether the handler has had the first byte, and the last.
	begun, finished bool
}

// newUpload returns the body that begins with first, and continues in t.
func newUpload(first []byte, t *Transfer, hashed bool) *upload {
	u := &upload{transfer: t, body: io.MultiReader(bytes.NewReader(first), t)}
	if hashed {
		u.hash = sha256.New()
		u.body = io.TeeReader(u.body, u.hash)
	}
	return u
}

// Read implements io.Reader.
func (u *upload) Read(p []byte) (int, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.finished {
		return 0, io.EOF
	}
	if u.forbidden.Load() {
		return 0, u.transfer.fail(txn.Errorf(errcode.Internal,
			"the route has read its request after its write, or after it had begun its response; read the whole body first"))
	}
	n, err := u.body.Read(p)
	u.begun = u.begun || n > 0
	u.finished = errors.Is(err, io.EOF)
	return n, err
}

// forbid makes further reads fail. u may be nil.
func (u *upload) forbid() {
	if u != nil {
		u.forbidden.Store(true)
	}
}

// isConsumed reports whether the whole body has arrived, and the handler has read all but a few trailing bytes. It
// discards those, so the transfer must fail if the result is false.
func (u *upload) isConsumed() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.finished {
		return true
	}
	u.forbid()
	left, err := io.CopyN(io.Discard, u.body, maxTrailingBytes+1)
	arrived := errors.Is(err, io.EOF)
	u.finished = arrived && left == 0
	return arrived && (u.begun || left == 0)
}

// end makes further reads fail. If the body is hashed, the first call reads the rest of it, and returns its digest.
// The digest is nil if the transfer has failed.
func (u *upload) end() (digest []byte) {
	u.forbid()
	u.mu.Lock()
	defer u.mu.Unlock()
	h := u.hash
	u.hash = nil
	if h == nil {
		return nil
	}
	if _, err := io.Copy(io.Discard, u.body); err != nil {
		return nil
	}
	return h.Sum(nil)
}
