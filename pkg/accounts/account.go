package accounts

import (
	"bytes"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

const (
	accessLifetime = 10 * time.Minute
	// idleLifetime is how long a login outlasts its latest access token.
	idleLifetime = 30 * 24 * time.Hour
	// rotationAge is the age from which a refresh token is replaced. See account.rotate.
	rotationAge = 30 * time.Second

	// These bound the size of an account, which each refresh writes to the log.
	maxLogins   = 20
	maxDevices  = 20
	maxChildren = 10
)

// account is a UserAccount within a transaction. Its methods change the copy, which save then stores.
type account struct {
	*pb.UserAccount
	tx txn.Tx
	// ended lists the logins that have been removed, and whose access tokens may still be valid.
	ended []*pb.Revocation
}

func readAccount(tx txn.Tx, key string) (*account, error) {
	stored, err := pb.UserAccounts(tx).Read(key).Get()
	return &account{UserAccount: stored, tx: tx}, err
}

// findAccount reads the account that has an address or, if that is empty, a name.
func findAccount(tx txn.Tx, email, name string) (*account, error) {
	read, value := pb.UserAccounts(tx).ReadByEmail, email
	if email == "" {
		read, value = pb.UserAccounts(tx).ReadByName, name
	}
	stored, err := read(value)
	return &account{UserAccount: stored, tx: tx}, err
}

func (a *account) user() *pb.User {
	return &pb.User{
		Id: issuer + "|" + a.GetId(), Email: a.GetEmail(), Name: a.GetName(),
		EmailConfirmed: a.GetEmailConfirmed(), Disabled: a.GetDisabled(),
	}
}

// save stores the account and its revocations, and returns out with the user and those revocations.
func (a *account) save(out *pb.Outcome) (*pb.Outcome, error) {
	pb.UserAccounts(a.tx).Update(a.UserAccount, txn.AllFields)
	out.User = a.user()
	out.Ended = a.ended
	return out, revoke(a.tx, a.ended)
}

func (a *account) setDisabled(disabled bool) error {
	a.Disabled = disabled
	if disabled {
		a.endAll()
		a.Links = nil
	}
	_, err := a.save(&pb.Outcome{})
	return err
}

func (a *account) delete() error {
	if err := a.setDisabled(true); err != nil { // the validator refuses to delete an account that has logins
		return err
	}
	_, err := pb.UserAccounts(a.tx).Delete(a.GetId()).Get()
	return err
}

// setPassword replaces the password, and forgets all that someone may have gained with the old one.
func (a *account) setPassword(hash string) {
	a.PasswordHash = hash
	a.endAll()
	a.Devices = nil
	a.GuessesFullAt = nil
	if !a.mayBeReclaimed() {
		a.removeLink(pb.Link_RESET)
	}
}

// mayBeReclaimed reports whether an unconfirmed address has a valid link for a reset. The password may then be that of a
// stranger, who could keep the address from its owner forever by voiding each such link.
func (a *account) mayBeReclaimed() bool {
	isReset := func(l *pb.Link) bool { return l.GetPurpose() == pb.Link_RESET && a.isValid(l) }
	return !a.GetEmailConfirmed() && slices.ContainsFunc(a.GetLinks(), isReset)
}

func (a *account) isValid(l *pb.Link) bool {
	return l.GetEmail() == a.GetEmail() && a.tx.Now().Before(l.GetExpires().AsTime())
}

func (a *account) removeLink(purpose pb.Link_Purpose) {
	a.Links = slices.DeleteFunc(a.Links, func(l *pb.Link) bool { return l.GetPurpose() == purpose })
}

// begin adds a login, and remembers its device.
func (a *account) begin(in *pb.NewLogin) *pb.Outcome {
	for _, l := range slices.Clone(a.GetLogins()) {
		if a.isIdle(l) || len(a.GetLogins()) >= maxLogins {
			a.end(l)
		}
	}
	device := a.device(in.GetDevice())
	if device == nil {
		device = &pb.Device{Hash: in.GetDevice()}
	}
	a.Devices = keepLast(moveLast(a.GetDevices(), device), maxDevices)
	first := &pb.RefreshToken{Hash: in.GetRefresh(), Issued: timestamppb.New(a.tx.Now())}
	return a.grantAccess(&pb.Login{Id: in.GetId(), Children: []*pb.RefreshToken{first}})
}

// grantAccess notes that the edge is about to issue an access token for a login.
func (a *account) grantAccess(l *pb.Login) *pb.Outcome {
	// The time must not go back with the clock of another processor, or a revocation could expire before a token.
	l.AccessExpires = timestamppb.New(later(a.tx.Now().Add(accessLifetime), l.GetAccessExpires().AsTime()))
	a.Logins = moveLast(a.GetLogins(), l)
	return &pb.Outcome{AccessExpires: l.GetAccessExpires()}
}

func (a *account) isIdle(l *pb.Login) bool {
	return a.tx.Now().After(l.GetAccessExpires().AsTime().Add(idleLifetime))
}

// login returns the login to which a refresh token belongs, or nil. If the token is not current, it is a copy of one that
// has been replaced.
func (a *account) login(t *pb.PresentedToken) (_ *pb.Login, current bool) {
	for _, l := range a.GetLogins() {
		if l.GetId() == t.GetLogin() && !a.isIdle(l) {
			return l, bytes.Equal(l.GetParent(), t.GetRefresh()) || childOf(l, t.GetRefresh()) != nil
		}
	}
	return nil, false
}

func childOf(l *pb.Login, hash []byte) *pb.RefreshToken {
	for _, child := range l.GetChildren() {
		if bytes.Equal(child.GetHash(), hash) {
			return child
		}
	}
	return nil
}

// rotate exchanges a current refresh token for the next one, and reports whether it has.
func (a *account) rotate(l *pb.Login, presented, next []byte) bool {
	if child := childOf(l, presented); child != nil {
		// Another tab's request with the parent, or its response with a sibling, may still be under way.
		if a.tx.Now().Sub(child.GetIssued().AsTime()) < rotationAge {
			return false
		}
		l.Parent = presented
		l.Children = nil
	}
	l.Children = keepLast(append(l.Children, &pb.RefreshToken{Hash: next, Issued: timestamppb.New(a.tx.Now())}), maxChildren)
	return true
}

func (a *account) end(l *pb.Login) {
	a.Logins = slices.DeleteFunc(a.Logins, func(other *pb.Login) bool { return other == l })
	if expires := l.GetAccessExpires().AsTime().Add(maxClockSkew); expires.After(a.tx.Now()) {
		a.ended = append(a.ended, &pb.Revocation{Login: l.GetId(), Expires: timestamppb.New(expires)})
	}
}

func (a *account) endAll() {
	for _, l := range slices.Clone(a.GetLogins()) {
		a.end(l)
	}
}

// device returns the known device with the given hash, or nil.
func (a *account) device(hash []byte) *pb.Device {
	for _, d := range a.GetDevices() {
		if bytes.Equal(d.GetHash(), hash) {
			return d
		}
	}
	return nil
}

// guesses returns the bucket that counts the wrong passwords of a device. Each known device has its own, which no
// stranger can empty.
func (a *account) guesses(device []byte) storedBucket {
	if d := a.device(device); d != nil {
		return storedBucket{guessRate(), &d.GuessesFullAt}
	}
	return storedBucket{guessRate(), &a.GuessesFullAt}
}

// moveLast moves or adds an item to the end of a list.
func moveLast[T comparable](list []T, item T) []T {
	return append(slices.DeleteFunc(list, func(other T) bool { return other == item }), item)
}

func keepLast[T any](list []T, n int) []T { return list[max(len(list)-n, 0):] }

// validator keeps a direct edit, as in the portal, from bypassing the rules of the routes.
type validator struct{}

// ValidateUpdate refuses an edit that would leave access tokens valid, or would set a secret. It also checks a new address
// or name.
func (validator) ValidateUpdate(ctx concern.Context, before, after *pb.UserAccount) error {
	// Only the routes change secrets, and their transactions have no caller. Disabling an account merely removes some.
	disabled := after.GetDisabled()
	if ctx.Caller().Name != "" && !proto.Equal(secretsOf(before, disabled), secretsOf(after, disabled)) {
		return txn.Errorf(errcode.FailedPrecondition, "the secret fields of an account cannot be edited; to end its logins, "+
			"use POST /auth/accounts/%s:disable, and then :enable", after.GetId()).With(errdetail.Public, "true")
	}
	if disabled && len(after.GetLogins()) > 0 {
		return errHasLogins("POST /auth/accounts/" + after.GetId() + ":disable")
	}
	if before.GetEmail() == after.GetEmail() && before.GetName() == after.GetName() {
		return nil
	}
	if before.GetEmail() != after.GetEmail() && after.GetEmailConfirmed() {
		return errInvalid("email_confirmed", "nobody has confirmed the new address; set email_confirmed to false in the same edit")
	}
	return checkIdentifiers(after.GetEmail(), after.GetName())
}

// secretsOf returns the secret fields of an account, or those that would be left if it were disabled.
func secretsOf(a *pb.UserAccount, disabled bool) *pb.UserAccount {
	secrets := &pb.UserAccount{PasswordHash: a.GetPasswordHash(), Devices: a.GetDevices()}
	if !disabled {
		secrets.Logins = a.GetLogins()
		secrets.Links = a.GetLinks()
	}
	return secrets
}

// ValidateDelete refuses to delete an account that has logins.
func (validator) ValidateDelete(_ concern.Context, before *pb.UserAccount) error {
	if len(before.GetLogins()) > 0 {
		return errHasLogins("DELETE /auth/accounts/" + before.GetId())
	}
	return nil
}

func errHasLogins(remedy string) error {
	return txn.Errorf(errcode.FailedPrecondition, "this would not end the account's logins; use %s instead", remedy).
		With(errdetail.Public, "true")
}
