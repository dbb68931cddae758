package txnctx

import (
	"sync"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A Request is one attempt of a request that has an idempotency key. The key belongs to the one transaction that writes.
//
// The stored outcome of that write may be what authorized the caller, who may have lost its rights since. It therefore
// ends a retry, unless Repeat allows an exception. See docs/design/outcomes.md#retries-of-hand-written-methods.
type Request struct {
	key     Key
	endUser bool

	mu sync.Mutex
	// write is the content hash of the transaction that writes, or nil if there has been none.
	write          *uint64
	hasRead        bool
	repeatsNothing bool
	// checked is set once the key has a record, or may have one from this attempt.
	checked bool
	// onRead, if not nil, is what a read would end the request with.
	onRead *Ending
	// ending is nil unless the key's record has ended the request.
	ending *Ending
}

// Ending describes a request that the record of its key has ended.
type Ending struct {
	// Outcome is the error for the client, whatever the method returns.
	Outcome error
	// Refusal is the error that the method gets, from the write and from any later read.
	Refusal error
}

// AssignWrite is like Key.Assign. It returns false if the request already has a different transaction that writes.
func (r *Request) AssignWrite(t *rkcyv1.Transaction) (ok bool) {
	content := contentOf(t)
	r.mu.Lock()
	defer r.mu.Unlock()
	// Another write would be taken for a retry of the first, and could report success without having run.
	if r.write != nil && *r.write != content {
		return false
	}
	r.write = &content
	r.key.Assign(t)
	return true
}

// SetFingerprint replaces the fingerprint of a request whose content has arrived late. The key must not have been used yet.
func (r *Request) SetFingerprint(fingerprint []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.key.fingerprint = fingerprint
}

// ForgetWrite lets another write have the key. The caller must know that the request's writes so far have had no effect,
// and have left no record.
func (r *Request) ForgetWrite() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.write = nil
}

// AssignLookup is like Key.Assign for a transaction that only asks for the key's record.
func (r *Request) AssignLookup(t *rkcyv1.Transaction) {
	r.key.Assign(t)
	t.Idempotency.RepeatOnly = true
	if r.key.fingerprint == nil { // the record has the fingerprint of the write, which is not known here
		t.Idempotency.Fingerprint = nil
	}
}

// BeginRead must be called before the request reads any data. It must not if the result is an error. r may be nil.
func (r *Request) BeginRead() error {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ending == nil {
		r.ending = r.onRead
	}
	if r.ending != nil {
		return r.ending.Refusal
	}
	r.hasRead = true
	return nil
}

// RepeatNothing rules out the exception of Repeat. r may be nil.
func (r *Request) RepeatNothing() {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.repeatsNothing = true
}

// RepeatsNothing reports whether RepeatNothing has been called.
func (r *Request) RepeatsNothing() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.repeatsNothing
}

// MayRepeat reports whether Repeat would succeed now.
func (r *Request) MayRepeat(final bool) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mayRepeat(final)
}

func (r *Request) mayRepeat(final bool) bool {
	if r.repeatsNothing || r.ending != nil {
		return false
	}
	// Staff have their role checked in each request. An end user may get back only what it has been given before.
	return !r.endUser || final && !r.hasRead
}

// Repeat reports whether the method may have the stored result of a write that an earlier attempt has made too. final is
// txn.Step.Final. If it may not, the caller must call End. If it may, an end user's next read ends the request with e.
func (r *Request) Repeat(final bool, e Ending) (ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.mayRepeat(final) {
		return false
	}
	r.checked = true
	if r.endUser {
		r.onRead = &e
	}
	return true
}

// End ends the request with e.
func (r *Request) End(e Ending) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.checked = true
	r.ending = &e
}

// MarkChecked notes that the request needs no lookup, because its own write or lookup has taken the key.
func (r *Request) MarkChecked() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.checked = true
}

// Checked reports whether the key has been taken. Until then, another attempt may have written, or may still do so.
func (r *Request) Checked() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.checked
}

// Outcome returns the error with which the key's record has ended the request, or nil. r may be nil.
func (r *Request) Outcome() error {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ending == nil {
		return nil
	}
	return r.ending.Outcome
}
