package dispatch

import (
	"bytes"
	"context"
	"regexp"
	"strings"
	"time"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
)

// This file handles the requests that have a password. See docs/design/outcomes.md#requests-with-a-password.

// chargePassword charges an end user's call for the hashing of a password, which nothing else measures. The address pays,
// because each sign-up would otherwise buy another budget. An empty password costs the same, because it takes as long.
func (l *Limits) chargePassword(r *RequestCtx) *status.Status {
	if !paysForPassword(r) || r.Target.mayOmitPassword() {
		return nil
	}
	address := addressOf(r)
	if err := l.Budget(address).Prepay(budget.PasswordPrice); err != nil {
		l.CountOverBudget(address)
		return rpcstatus.Of(err)
	}
	return nil
}

// chargeOptionalPassword is chargePassword for the methods whose request must be decoded first. The caller must call
// settle after the method.
func (c *Invoker) chargeOptionalPassword(r *RequestCtx, hasPassword bool) (settle func(), _ error) {
	if !paysForPassword(r) || !r.Target.mayOmitPassword() {
		return func() {}, nil
	}
	if hasPassword {
		return func() {}, c.admission.Budget(addressOf(r)).Prepay(budget.PasswordPrice)
	}
	// This is usually an edit of something else, which must not lock others at the address out. But the method may hash
	// the empty password, so the user pays for as much of a hash as the call has had time for.
	account, began := c.admission.Budget(r.Client.Account), time.Now()
	return func() {
		account.Refund(budget.PasswordPrice)
		account.Charge(min(time.Since(began), budget.PasswordPrice))
	}, account.Prepay(budget.PasswordPrice)
}

func paysForPassword(r *RequestCtx) bool {
	return r.Target.TakesPassword && r.Client.Caller.EndUser && !r.Conn.tunneled // the other edge knows the address
}

func addressOf(r *RequestCtx) admission.Caller {
	return admission.CallerOf(auth.Principal{Kind: auth.KindAnonymous}, r.Conn.From)
}

// mayOmitPassword reports whether m may be called for more than its password, like a method that edits a profile. One
// that is open to anonymous users is taken for a login, and the edge cannot decode the request of a route.
func (m *Method) mayOmitPassword() bool { return m.Unary != nil && !m.Anonymous && !m.Route }

// hasPassword reports whether in, a request of m, has a password.
func (c *Invoker) hasPassword(ctx context.Context, m *Method, in any) (found bool) {
	if m.Route { // in is empty
		if !m.TakesPassword && RouteCallOf(ctx).mentionsPassword() {
			c.warnings.Once("a request seems to have a password; if so, set Route.Password, which limits the hashing per address",
				"route", m.ShortName)
			return true
		}
		return m.TakesPassword
	}
	if request, ok := in.(proto.Message); ok && m.TakesPassword {
		protowalk.EachMessage(request.ProtoReflect(), func(part protoreflect.Message) bool {
			for fd := range part.Range {
				found = found || sensitive.Password(fd)
			}
			return !found
		})
	}
	return found
}

// passwordField matches the end of the name of a password in JSON, in a query or form, and in a multipart form.
var passwordField = regexp.MustCompile(`pass(word|phrase)(\]|%5d)?("\s*:|=|"\r\n)`)

// mentionsPassword protects the users of a route whose author has forgotten Route.Password. An attacker can escape the
// name, but each guess is then a part of the fingerprint, and so needs a key and a write of its own.
func (c *RouteCall) mentionsPassword() bool {
	return passwordField.Match(bytes.ToLower(c.Body)) || passwordField.MatchString(strings.ToLower(c.Request.URL.RawQuery))
}

// passwordHash matches the start of a hash in the usual formats of bcrypt, Argon2, scrypt and PBKDF2.
var passwordHash = regexp.MustCompile(`\$(2[aby]|argon2(i|d|id)|scrypt|pbkdf2[-a-z0-9]*)\$[$=,+./0-9A-Za-z]{48}`)

// runWithPassword runs a transaction of a request that has a password. Its fingerprint lacks the password, so the edge
// cannot tell a retry from another guess, and the method must never go on from a stored result.
func (r Runner) runWithPassword(ctx context.Context, step txn.Step) (*txn.Result, error) {
	// If the write counts an attempt, the method would check this password without counting it. If it creates an account,
	// the method would issue a token to anyone who knows the key.
	txnctx.RequestOf(ctx).RepeatNothing()
	step.Final = true // this leaves the payload out of the stored signature, which is a fast hash too
	result, err := r.Runner.Run(ctx, step)
	if err != nil {
		return nil, err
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
