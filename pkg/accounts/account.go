package accounts

import (
	"bytes"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/pkg/accounts/internal/address"
	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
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
	maxLinks    = 10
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

func findByName(tx txn.Tx, name string) (*account, error) {
	stored, err := pb.UserAccounts(tx).ReadByName(name)
	return &account{UserAccount: stored, tx: tx}, err
}

// findByEmail reads the account that has an address, whether or not that is confirmed.
func findByEmail(tx txn.Tx, email string) (*account, error) {
	// Version 0.1.0 has stored a domain as it was typed, and may have an account for each spelling.
	spellings := []string{email, address.ASCII(email)}
	if readable := address.Unicode(email); isUnambiguous(readable) {
		spellings = append(spellings, readable)
	}
	var err error
	for _, spelling := range slices.Compact(spellings) {
		var stored *pb.UserAccount
		stored, err = pb.UserAccounts(tx).ReadByEmail(spelling)
		if !isNotFound(err) {
			return &account{UserAccount: stored, tx: tx}, err
		}
	}
	return nil, err
}

// holderOf is like findByEmail, but returns nil if the address is free.
func holderOf(tx txn.Tx, email string) (*account, error) {
	a, err := findByEmail(tx, email)
	if isNotFound(err) {
		return nil, nil
	}
	return a, err
}

func isNotFound(err error) bool { return txn.CodeOf(err) == errcode.NotFound }

func (a *account) user() *pb.User {
	user := &pb.User{
		Id: issuer + "|" + a.GetId(), Email: a.GetEmail(), Name: a.GetName(),
		EmailConfirmed: a.GetEmailConfirmed(), Disabled: a.GetDisabled(), HasPassword: a.GetPasswordHash() != "",
	}
	for _, identity := range a.GetIdentities() {
		if !slices.Contains(user.GetProviders(), identity.GetProvider()) {
			user.Providers = append(user.Providers, identity.GetProvider())
		}
	}
	return user
}

// store writes the account at once, for a change that takes several updates or frees a unique value.
func (a *account) store() error {
	_, err := pb.UserAccounts(a.tx).Update(a.UserAccount, txn.AllFields).Get()
	return err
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
	if err := a.unlink(func(*pb.Identity) bool { return true }); err != nil {
		return err
	}
	if err := a.setDisabled(true); err != nil { // the validator refuses to delete an account that has logins
		return err
	}
	_, err := pb.UserAccounts(a.tx).Delete(a.GetId()).Get()
	return err
}

// setPassword replaces the password, and ends all logins and links. device is that of the client, whose token a thief may
// have copied. The other devices stay known, which only gives them their own limit on guesses.
func (a *account) setPassword(hash string, device []byte) {
	a.PasswordHash = hash
	a.endAll()
	a.Devices = slices.DeleteFunc(a.Devices, func(d *pb.Device) bool { return bytes.Equal(d.GetHash(), device) })
	a.GuessesFullAt = nil
	a.voidLinks()
}

// setConfirmedEmail stores an address whose owner has proved that it is theirs.
func (a *account) setConfirmedEmail(email string) error {
	if email != a.GetEmail() {
		a.Email = email
		a.EmailConfirmed = false
		if err := a.store(); err != nil { // the validator refuses to change and confirm an address in one edit
			return err
		}
	}
	a.EmailConfirmed = true
	a.FormerEmail = ""
	a.voidLinks()
	return nil
}

// displace takes the address away. The account keeps its logins, so whoever has mistyped it can still enter another.
func (a *account) displace() error {
	a.FormerEmail = a.GetEmail()
	a.Email = ""
	a.EmailConfirmed = false
	a.Links = nil
	return a.store()
}

// begin adds a login, and remembers its device.
func (a *account) begin(in *pb.NewLogin) *pb.Outcome {
	for _, l := range slices.Clone(a.GetLogins()) {
		if a.isIdle(l) || len(a.GetLogins()) >= maxLogins {
			a.end(l)
		}
	}
	a.remember(in.GetDevice())
	first := &pb.RefreshToken{Hash: in.GetRefresh(), Issued: timestamppb.New(a.tx.Now())}
	return a.grantAccess(&pb.Login{
		Id: in.GetId(), Children: []*pb.RefreshToken{first}, Began: first.GetIssued(), Authenticated: first.GetIssued(),
	})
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

// remember makes a device known.
func (a *account) remember(hash []byte) {
	device := a.device(hash)
	if device == nil {
		device = &pb.Device{Hash: hash}
	}
	a.Devices = keepLast(moveLast(a.GetDevices(), device), maxDevices)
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
