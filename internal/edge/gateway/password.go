package gateway

import (
	"bytes"
	"context"
	"regexp"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
)

// This file handles the requests that have a password. See docs/design/outcomes.md#requests-with-a-password.

// withoutPasswords returns a request of m without its passwords, and whether it had any. It does not modify in.
func (m *method) withoutPasswords(ctx context.Context, in any) (_ any, found bool) {
	if m.route { // in is empty
		return in, m.takesPassword || routeCallOf(ctx).hasPassword()
	}
	request, ok := in.(proto.Message)
	if !ok || !m.takesPassword {
		return in, false
	}
	request = proto.Clone(request)
	protowalk.EachMessage(request.ProtoReflect(), func(part protoreflect.Message) bool {
		part.Range(func(fd protoreflect.FieldDescriptor, _ protoreflect.Value) bool {
			if sensitive.Password(fd) {
				part.Clear(fd)
				found = true
			}
			return true
		})
		return true
	})
	return request, found
}

// passwordField matches the end of the name of a password in JSON, in a query or form, and in a multipart form.
var passwordField = regexp.MustCompile(`pass(word|phrase)(\]|%5d)?("\s*:|=|"\r\n)`)

// hasPassword reports whether the request of a route seems to have a password. A client that escapes the name gains
// nothing, because its password is then a part of the fingerprint.
func (c *routeCall) hasPassword() bool {
	return passwordField.Match(bytes.ToLower(c.body)) || passwordField.MatchString(strings.ToLower(c.request.URL.RawQuery))
}

// passwordHash matches the start of a hash in the usual formats of bcrypt, Argon2, scrypt and PBKDF2.
var passwordHash = regexp.MustCompile(`\$(2[aby]|argon2(i|d|id)|scrypt|pbkdf2[-a-z0-9]*)\$[$=,+./0-9A-Za-z]{48}`)

// runWithPassword runs a transaction of a request that has a password. Its fingerprint lacks the password, so the edge
// cannot tell a retry from another guess, and the method must never go on from a stored result.
func (r Runner) runWithPassword(ctx context.Context, step txn.Step) (*txn.Result, error) {
	if step.ReadOnly() {
		ctx = txnctx.WithoutIdempotency(ctx)
	} else {
		step.Final = true // a retry has another salt, which is no reason to report a different transaction
	}
	result, err := r.Runner.Run(ctx, step)
	if err != nil {
		return nil, err
	}
	// If the write counts an attempt, the method would check this password without counting it. If it creates an account,
	// the method would issue a token to anyone who knows the key.
	if result.Repeated {
		return nil, txnsubmit.ErrCommitted(result.ID, "the request has a password")
	}
	// It is too late for this hash, but such a method fails its first test, and so is never released.
	for _, hash := range passwordHash.FindAll(result.Value, -1) {
		if payload, _ := proto.Marshal(step.Payload); !bytes.Contains(payload, hash) { // a sign-up may return what it has stored
			return nil, txn.Errorf(errcode.Internal,
				"%s has returned the hash of a password, and results can be stored in the log and the history; "+
					"read the hash with SQL", step)
		}
	}
	return result, nil
}
